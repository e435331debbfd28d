# shellcheck shell=bash
# Boots Debian in an emulated machine without a network, and runs tests/packaging/guest.sh in it.
. tests/packaging/lib.sh

root=$SCRATCH/root
make_debian_root "$root"
install -D -t "$root/tests/packaging" tests/packaging/{lib,guest}.sh
cp "$OUT"/*-amd64.tar.gz "$root/longshore.tar.gz"
cat >"$root/etc/systemd/system/check.service" <<'END'
[Unit]
SuccessAction=poweroff-force
FailureAction=poweroff-force
[Service]
Type=oneshot
Environment=SCRATCH=/tmp HOME=/root
ExecStart=/bin/sh -c 'bash tests/packaging/guest.sh 2>&1 3>&1 | cat >/dev/ttyS0'
END
mkfs.ext4 -q -d "$root" "$SCRATCH/disk" 3G
qemu-system-x86_64 -accel tcg -m 1024 -nodefaults -nic none -display none -no-reboot -serial stdio \
  -drive "file=$SCRATCH/disk,format=raw,if=none,id=disk,cache=unsafe" -device nvme,drive=disk,serial=disk \
  -kernel "$TOOLS/vmlinuz" \
  -append 'root=/dev/nvme0n1 rootwait rw console=ttyS0 quiet panic=-1 init=/lib/systemd/systemd systemd.unit=check.service' |
  tee "$SCRATCH/console"
grep -a '^ok: ' "$SCRATCH/console" | tr -d '\r' >&3
grep -a '^guest finished' "$SCRATCH/console"
