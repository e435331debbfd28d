# shellcheck shell=bash
# Installs, upgrades and removes the package in a Debian root where systemd does not run.
. tests/packaging/lib.sh

root=$SCRATCH/root
inside=(env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root chroot "$root")
start_node() {
  "${inside[@]}" setpriv --reuid longshore --regid longshore --clear-groups \
    longshore-node --config /etc/longshore/node.toml &
  node=$!
}
stop_node() { kill "$node" && wait "$node"; }
make_debian_root "$root"
mount -t proc proc "$root/proc"

# The root has no real modprobe, and this one fails, as it does on a kernel without BBR.
install /dev/stdin "$root/usr/sbin/modprobe" <<'END'
#!/bin/sh
echo "$*" >>/modprobe.log
exit 1
END

"${inside[@]}" dpkg --install /current.deb | grep 'cluster-cli init --region'
passed "installation prints the next command"

[ ! -e "$root/modprobe.log" ]
passed "installation in a chroot loads no kernel module"

mkdir -p "$root/run/systemd/system"
"${inside[@]}" dpkg --install /current.deb
rmdir "$root/run/systemd/system"
grep -w tcp_bbr "$root/modprobe.log"
passed "installation on a booted machine asks for BBR, and succeeds without it"

[ "$("${inside[@]}" stat -c '%U %a' /var/lib/longshore)" = 'longshore 700' ]
passed "the data directory is private to the node's user"

"${inside[@]}" systemd-analyze verify --man=no longshore.service longshore-scanner.service 2>&1 | fails grep .
passed "systemd-analyze verify reports nothing"

score=$("${inside[@]}" systemd-analyze security --offline=true --threshold=15 longshore.service | tail -n 1)
passed "the unit's exposure is at most 1.5: ${score##*: }"

start_node
initialise "${inside[@]}" cluster-cli
push_image 5000
pull_image 5000
passed "the installed programs serve a push and a pull"

echo '# edited' >>"$root/etc/longshore/node.toml"
"${inside[@]}" dpkg --install /next.deb | grep 'systemctl restart longshore'
grep -x '# edited' "$root/etc/longshore/node.toml"
stop_node
start_node
pull_image 5000
stop_node
passed "an upgrade keeps the configuration and the images"

"${inside[@]}" dpkg --remove longshore
[ ! -e "$root/usr/bin/longshore-node" ]
grep -x '# edited' "$root/etc/longshore/node.toml"
passed "removal keeps the configuration"

install -D /dev/null "$root/etc/longshore/data/identity"
"${inside[@]}" dpkg --purge longshore
[ "$(ls -A "$root/etc/longshore")" = data ]
rm "$root/etc/longshore/data/identity"
passed "purge keeps a data directory in /etc/longshore"

"${inside[@]}" dpkg --install /current.deb
start_node
pull_image 5000
passed "the images survive removal and purge"
