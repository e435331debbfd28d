# shellcheck shell=bash
# Runs the image in a chroot, with the user, environment and entrypoint of its configuration.
. tests/packaging/lib.sh

[ "$(skopeo inspect --raw "oci:$OUT/image:$(release_version)" | jq -r '.manifests[].platform.architecture' | xargs)" = 'amd64 arm64' ]
passed "the image is one index for amd64 and arm64"

unpack_image arm64 "$SCRATCH/arm64"
[ "$(skopeo inspect --config "oci:$SCRATCH/arm64.layout" | jq -r .architecture)" = arm64 ]
for name in cluster-cli longshore-node; do
  qemu-aarch64 -L "$SCRATCH/arm64/rootfs" -E LD_BIND_NOW=1 "$SCRATCH/arm64/rootfs/usr/bin/$name" --version
done
passed "the ARM64 programs start with the libraries of their image"

unpack_image amd64 "$SCRATCH/bundle"
root=$SCRATCH/bundle/rootfs
setting() { skopeo inspect --config "oci:$OUT/image" | jq -r ".config.$1"; }

[ "$(find "$root" ! -type d -perm /111 -printf '%f\n' | sort | xargs)" = 'cluster-cli ld-linux-x86-64.so.2 longshore-node' ]
passed "the image has no shell or other program"

diff <(sort -u "$root/etc/ssl/certs/ca-certificates.crt") <(sort -u /usr/share/ca-certificates/mozilla/*)
passed "the image has the public CA roots and no others"

cmp "$root/usr/share/doc/longshore/LICENSE-APACHE-2.0" /usr/share/common-licenses/Apache-2.0
passed "the image has the full licence text"

mount --bind "$root" "$root"
mount --bind "$root/var/lib/longshore" "$root/var/lib/longshore"
mount -o remount,bind,ro "$root"
mapfile -t environment < <(setting 'Env[]')
inside=(env -i "${environment[@]}" "$(command -v chroot)" "--userspec=$(setting User)" "$root")
"${inside[@]}" "$(setting 'Entrypoint[]')" &
node=$!
initialise "${inside[@]}" cluster-cli
grep -P '^Uid:\t65532\t' "/proc/$node/status"
push_image 5000
pull_image 5000
passed "the image serves a push and a pull as user 65532, with a read-only root"

mount -o remount,bind,rw "$root"
echo '127.0.0.1 paris.example.com' >"$root/etc/hosts"
echo 'nameserver 127.0.0.1' >"$root/etc/resolv.conf"
serve_names api.example.com,127.0.0.1
"${inside[@]}" cluster-cli status --endpoint paris.example.com:7000
"${inside[@]}" cluster-cli status --endpoint api.example.com:7000
passed "host names resolve through /etc/hosts and through DNS"
