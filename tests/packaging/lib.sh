# shellcheck shell=bash
# Shared by the checks. A check stops at its first failing command.
set -Eeuo pipefail
trap 'echo "failed at ${BASH_SOURCE[0]}:$LINENO: $BASH_COMMAND" >&2' ERR
trap 'exit 130' INT
export LC_ALL=C.UTF-8 XDG_CONFIG_HOME=$SCRATCH/config NO_PROXY='*' no_proxy='*'
PASSWORD=packaging-test-password

passed() { echo "ok: $1" >&3; }

# `set -e` ignores a command that starts with `!`.
fails() { ! "$@"; }

eventually() {
  local deadline=$((SECONDS + 120))
  while ((SECONDS < deadline)); do
    if "$@" >/dev/null 2>&1; then return; fi
    sleep 0.5
  done
  "$@"
}

request() { curl --fail --silent --show-error --max-time 60 "$@"; }
release_version() { jq -r .metadata.component.version "$OUT"/*.cdx.json; }
release_commit() { jq -r '.metadata.properties[0].value' "$OUT"/*.cdx.json; }

# manual_block PAGE HEADING [NUMBER]: prints a block of commands from a section of the manual.
manual_block() {
  awk -v heading="$2" -v wanted="${3:-1}" '
    !in_block && /^#+ / { in_section = (substr($0, index($0, " ") + 1) == heading) }
    /^```/ { in_block = !in_block; is_wanted = in_section && $0 == "```sh" && ++count == wanted; next }
    is_wanted' "docs/operating/$1" | grep .
}

# mount_copy SOURCE DIRECTORY: a writable copy that ends with the check.
mount_copy() {
  mkdir -p "$2" "$2.changes" "$2.work"
  mount -t overlay overlay -o "lowerdir=$1,upperdir=$2.changes,workdir=$2.work" "$2"
}

# inside ROOT COMMAND...
inside() { env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/root chroot "$@"; }

# serve_names NAME,ADDRESS...: starts a DNS server on 127.0.0.1 that knows only these names.
serve_names() {
  dnsmasq --conf-file=/dev/null --pid-file= --no-resolv --no-hosts --local=/#/ --bind-interfaces --listen-address=127.0.0.1 \
    "${@/#/--host-record=}"
}

# unpack_image ARCHITECTURE DIRECTORY
unpack_image() {
  skopeo copy --override-arch "$1" "oci:$OUT/image" "oci:$2.layout:latest"
  umoci unpack --image "$2.layout:latest" "$2"
}

unpack_tarball() {
  tar -xzf "$OUT"/*-amd64.tar.gz -C "$SCRATCH" --strip-components=1
  PATH=$SCRATCH/bin:$PATH
}

# initialise CLI...: creates a cluster and a user on the node at the default ports.
initialise() {
  eventually request http://127.0.0.1:5100/healthz
  "$@" init --region paris
  "$@" user create tester --password-stdin <<<"$PASSWORD"
  "$@" grant tester all ''
}

# push_image PORT
push_image() {
  eventually request "http://127.0.0.1:$1/readyz"
  skopeo copy --all --preserve-digests --dest-tls-verify=false --dest-creds "tester:$PASSWORD" \
    "oci:$OUT/image" "docker://127.0.0.1:$1/longshore:test"
}

# pull_image PORT: also compares the index, the manifests and every blob with the release.
pull_image() {
  eventually request "http://127.0.0.1:$1/readyz"
  rm -rf "$SCRATCH/pulled"
  skopeo copy --all --src-tls-verify=false --src-creds "tester:$PASSWORD" \
    "docker://127.0.0.1:$1/longshore:test" "oci:$SCRATCH/pulled"
  diff -r "$OUT/image/blobs" "$SCRATCH/pulled/blobs"
}

# push_blob REPOSITORY_URL FILE [CURL_OPTION...]: prints the digest.
push_blob() {
  local digest
  digest=sha256:$(sha256sum <"$2" | cut -d ' ' -f 1)
  request "${@:3}" -H 'Content-Type: application/octet-stream' --data-binary "@$2" "$1/blobs/uploads/?digest=$digest" &&
    echo "$digest"
}

# make_debian_root DIRECTORY: adds the package as /current.deb, and as /next.deb with a higher version and another
# default configuration.
make_debian_root() {
  cp -a "$TOOLS/debian" "$1"
  cp "$OUT"/*_amd64.deb "$1/current.deb"
  dpkg-deb --raw-extract "$1/current.deb" "$SCRATCH/next"
  sed -i '/^Version:/s/$/+next/' "$SCRATCH/next/DEBIAN/control"
  echo '# next release' >>"$SCRATCH/next/usr/share/longshore/node.toml"
  dpkg-deb -Znone --build "$SCRATCH/next" "$1/next.deb"
}
