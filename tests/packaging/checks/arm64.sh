# shellcheck shell=bash
# Runs the suites of tests/tests/conformance/architectures.rs. QEMU starts the ARM64 node, with the libraries of its image.
. tests/packaging/lib.sh

unpack_tarball
unpack_image arm64 "$SCRATCH/arm64"
root=$SCRATCH/arm64/rootfs
tar -xzOf "$OUT"/*-arm64.tar.gz --wildcards '*/bin/longshore-node' | cmp - "$root/usr/bin/longshore-node"
readelf --file-header "$root/usr/bin/longshore-node" | grep AArch64
# The Cortex-A72 of the first cloud machines has none of the extensions of later processors.
install /dev/stdin "$SCRATCH/bin/longshore-node-arm64" <<END
#!/bin/sh
exec qemu-aarch64 -cpu cortex-a72 -L '$root' '$root/usr/bin/longshore-node' "\$@"
END

cargo test --locked --workspace --test conformance --no-run
# Under parallel cases, the emulated node can answer so late that the others treat it as unreachable.
LONGSHORE_TEST_ARM64_PROGRAMS=$SCRATCH/bin .ci/loopback-only cargo test --locked --workspace --test conformance -- \
  --test-threads 1 | tee "$SCRATCH/results"
for suite in arm64_node arm64_and_amd64; do
  count=$(grep -c "^test $suite::.* ok$" "$SCRATCH/results")
  passed "$suite: $count conformance cases pass, the state hashes agree, and each architecture opens the other's data"
done
