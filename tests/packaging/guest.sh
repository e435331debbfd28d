# shellcheck shell=bash
# Follows docs/operating/deployment.md under a real systemd. Only checks/systemd.sh runs this, in its virtual machine.
grep -q systemd.unit=check.service /proc/cmdline || exit 1
. tests/packaging/lib.sh
trap 'journalctl --unit longshore --lines 15 --output cat' EXIT

property() { systemctl show --value --property "$1" longshore; }
has() { [ "$(property "$1")" = "$2" ]; }
has_logged() { journalctl --unit longshore | grep "$1"; }
config=/etc/longshore/node.toml

dpkg --install /current.deb
has ActiveState inactive
has UnitFileState disabled
passed "installation neither starts nor enables the unit"

systemctl enable --now longshore
useradd --create-home tester
fails runuser -u tester -- env -u XDG_CONFIG_HOME cluster-cli init --region paris --open
cluster-cli init --region paris --open
passed "root can run init as soon as the unit has started, and an ordinary user cannot"

socket=(--endpoint unix:/var/lib/longshore/admin.sock)
cluster-cli status "${socket[@]}"
runuser -u longshore -- cluster-cli status "${socket[@]}"
fails runuser -u tester -- cluster-cli status "${socket[@]}"
passed "only root and the node's user can use the admin socket"

eventually request http://127.0.0.1:5000/readyz
digest=$(push_blob http://127.0.0.1:5000/v2/test /bin/bash)
serves_blob() { request "${@:2}" "$1/v2/test/blobs/$digest" | cmp - /bin/bash; }
serves_blob http://127.0.0.1:5000
passed "the sandboxed node serves an upload and a download"

pid=$(property MainPID)
echo 'not TOML' >>$config
fails systemctl reload longshore
sed -i '$d' $config
systemctl reload longshore
eventually has_logged 'longshore-node.*reloaded'
passed "reload fails on an invalid file, and applies a valid one"

dpkg --install /next.deb
has MainPID "$pid"
passed "an upgrade leaves the node running"

eventually fails has WatchdogTimestampMonotonic "$(property WatchdogTimestampMonotonic)"
has NRestarts 0
passed "the node pings the watchdog"

kill -STOP "$pid"
eventually has_logged 'Watchdog timeout'
eventually has NRestarts 1
eventually serves_blob http://127.0.0.1:5000
passed "the watchdog restarts a frozen node"

install -D -m 644 -t /etc/systemd/system/longshore.service.d /usr/share/doc/longshore/config/systemd/low-ports.conf
cluster-cli cert self-signed 127.0.0.1 --output /etc/longshore
chgrp longshore /etc/longshore/registry.key
chmod 640 /etc/longshore/registry.key
install -m 600 /dev/stdin /etc/longshore/node.env <<'END'
LONGSHORE_HTTP_LISTEN=127.0.0.1:443
LONGSHORE_HTTP_CERTIFICATE=/etc/longshore/registry.crt
LONGSHORE_HTTP_KEY=/etc/longshore/registry.key
LONGSHORE_DNS_LISTEN=127.0.0.1:53
END
systemctl daemon-reload
systemctl restart longshore
eventually serves_blob https://127.0.0.1 --cacert /etc/longshore/registry.crt
eventually bash -c ': </dev/tcp/127.0.0.1/53'
passed "low-ports.conf allows ports 443 and 53"

pid=$(property MainPID)
dpkg --purge longshore
[ ! -e "/proc/$pid" ]
has ActiveState inactive
passed "removal stops the node cleanly"

[ ! -e /etc/longshore ]
tar -xzf /longshore.tar.gz -C /usr/local --strip-components=1 --no-overwrite-dir
systemd-sysusers
install -D -m 644 -t /etc/longshore /usr/local/share/doc/longshore/config/systemd/node.toml
systemctl enable --now longshore
eventually serves_blob http://127.0.0.1:5000
passed "the tarball's unit serves the data that the package left"

echo 'not TOML' >>$config
fails systemctl restart longshore
has ActiveState failed
has ExecMainStatus 64
passed "an invalid configuration causes no restart loop"
echo "guest finished"
