#!/usr/bin/env bash
# A partial pull of a zstd:chunked layer downloads only the files that have changed.
# needs: podman-5 python3
# needs root
# shellcheck source=tests/clients/counting.bash
. "$(dirname "$0")/counting.bash"
version "$(podman-5 --version | cut -d' ' -f3)"

export REGISTRY_AUTH_FILE=$SCRATCH/auth.json CONTAINERS_STORAGE_CONF=$SCRATCH/storage.conf PODMAN_IGNORE_CGROUPSV1_WARNING=1
cat >"$CONTAINERS_STORAGE_CONF" <<END
[storage]
driver = "overlay"
graphroot = "$SCRATCH/root"
runroot = "$SCRATCH/runroot"
END
manual_block clients.md "Partial pulls with podman" >>"$CONTAINERS_STORAGE_CONF"
printf '{"default":[{"type":"insecureAcceptAnything"}]}' >"$SCRATCH/policy.json"
options=(--quiet --signature-policy "$SCRATCH/policy.json")
podman() { podman-5 --tmpdir "$SCRATCH/tmp" --events-backend none "$@"; }

start_proxy "$REGISTRY"
login podman login -u "$LOGIN" --password-stdin "$PROXY"
image=$PROXY/clients/podman-5

# publish TAG STEP: rewrites every STEPth of 2,400 files of 10,000 bytes, and pushes all files as one layer
publish() {
  mkdir -p "$SCRATCH/files"
  python3 - "$SCRATCH/files" "$2" <<'END'
import os, pathlib, sys
for index in range(0, 2400, int(sys.argv[2])):
    pathlib.Path(sys.argv[1], f"{index:04}").write_bytes(os.urandom(10000))
END
  tar -C "$SCRATCH/files" --sort=name -cf "$SCRATCH/layer.tar" .
  podman import "${options[@]}" "$SCRATCH/layer.tar" "$image:$1" >/dev/null
  podman push "${options[@]}" --compression-format zstd:chunked "$image:$1"
}
publish v1 1
publish v2 12
publish v3 2
podman rmi --all --force >/dev/null

podman pull "${options[@]}" "$image:v1" >/dev/null
transfers "partial pull of 200 files from 24 MB" down 2000000 2600000 podman pull "${options[@]}" "$image:v2"
# podman merges these into about 1,024 ranges, which include unchanged files.
transfers "partial pull of 1,200 files" down 12000000 15000000 podman pull "${options[@]}" "$image:v3"
diff -r "$SCRATCH/files" "$(podman image mount "$image:v3")" || fail "the pulled files differ"
podman image unmount "$image:v3" >/dev/null
