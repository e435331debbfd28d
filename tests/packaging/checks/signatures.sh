# shellcheck shell=bash
# Signs a copy of the release without a network, and verifies it with the commands of docs/operating/security-policy.md.
. tests/packaging/lib.sh

check_files=$(manual_block security-policy.md 'Verify a release')
check_image=$(manual_block security-policy.md 'Verify a release' 2)
push=$(manual_block deployment.md 'Container image')
sign=$PWD/.ci/release-sign
follow() { bash -ec "$1"; }
unpack_tarball
export PATH=$TOOLS/cosign/bin:$PATH HOME=$SCRATCH COSIGN_PASSWORD=$PASSWORD
cd "$SCRATCH"
mount_copy "$OUT" "$SCRATCH/OUT"
cosign generate-key-pair --output-key-prefix other
cosign generate-key-pair

"$sign" cosign.key OUT
follow "$check_files"
cmp OUT/SHA256SUMS "$OUT/SHA256SUMS"
passed "the files verify, and signing leaves the checksums as they are"

package=$(cd OUT && echo ./*_amd64.deb)
echo >>"OUT/$package"
fails follow "$check_files"
fails "$sign" cosign.key OUT
passed "a changed package neither verifies nor is signed"

(cd OUT && sed -i "/_amd64.deb$/s/^\w*/$(sha256sum <"$package" | cut -d ' ' -f 1)/" SHA256SUMS && sha256sum --check --quiet SHA256SUMS)
fails follow "$check_files"
passed "checksums that were changed to match it do not verify"

# The manual's images.example.com is a node of this release.
echo '127.0.0.1 localhost images.example.com' >hosts
mount --bind hosts /etc/hosts
cluster-cli cert self-signed images.example.com --output .
export SSL_CERT_FILE=$SCRATCH/registry.crt
cat >node.toml <<END
storage.data = "$SCRATCH/data"
http = { listen = "127.0.0.1:443", certificate = "$SCRATCH/registry.crt", key = "$SCRATCH/registry.key" }
END
longshore-node --config node.toml &
eventually request http://127.0.0.1:5100/healthz
cluster-cli init --region paris --open
eventually request --cacert registry.crt https://images.example.com/readyz

follow "$push"
follow "$check_image" | grep -F "$(jq -r '.manifests[0].digest' OUT/image/index.json)"
passed "the index verifies in a registry"

cp cosign.pub right.pub
cp other.pub cosign.pub
fails follow "$check_image"
passed "it does not verify with another key"

cp right.pub cosign.pub
follow "${push/--all/}"
fails follow "$check_image"
passed "another image under the same tag does not verify"
