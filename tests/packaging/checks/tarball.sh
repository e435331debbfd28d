# shellcheck shell=bash
# Follows the manual's commands for the tarball, as a user whose sudo has the search path of Red Hat 8 and 9.
. tests/packaging/lib.sh

root=$SCRATCH/root
mount_copy "$TOOLS/debian-13" "$root"
mount -t proc proc "$root/proc"
install -D -m 644 -t "$root/OUT" "$OUT"/*.tar.gz
install -m 440 /dev/stdin "$root/etc/sudoers" <<'END'
Defaults secure_path = /sbin:/bin:/usr/sbin:/usr/bin
tester ALL = (ALL) NOPASSWD: ALL
END
install /dev/stdin "$root/usr/sbin/modprobe" <<'END'
#!/bin/sh
echo "$*" >>/modprobe.log
END
inside "$root" useradd tester
as_user() { inside "$root" setpriv --reuid tester --regid tester --clear-groups bash -ec "$1"; }

commands=$(manual_block deployment.md Tarball)
as_user "$commands"
as_user "$commands"
passed "the commands succeed, also when an upgrade repeats them"

grep -w tcp_bbr "$root/modprobe.log"
passed "they ask for BBR"

as_user 'sudo -u longshore longshore-node --version'
as_user 'sudo cluster-cli cert self-signed registry.example.com --output /tmp'
as_user 'sudo cluster-cli init --region paris --name registry.example.com --address 127.0.0.1 \
  --chain-file /tmp/registry.crt --key-file /tmp/registry.key' 2>&1 | tee "$SCRATCH/printed" || [ $? -eq 3 ]
grep -F '/usr/local/bin/longshore-node --config /etc/longshore/node.toml' "$SCRATCH/printed"
[ "$(inside "$root" stat -c %U /var/lib/longshore)" = longshore ]
passed "sudo finds both programs, and init prepares the machine"
