#!/usr/bin/env bash
# cosign verifies signatures through the cache, stored as tags and as referrers, also while the upstream is down.
. tests/migration/lib.sh
start_source
start_cluster 3

# cosign always tries to fetch Sigstore's root of trust. A closed loopback port as proxy makes that fail at once.
cosign() {
  HTTPS_PROXY=http://127.0.0.1:1 NO_PROXY=.example.com COSIGN_PASSWORD=secret COSIGN_EXPERIMENTAL=1 command cosign "$@"
}
sign() { cosign sign --yes --key cosign.key --tlog-upload=false "$@"; }
verify() { cosign verify --key cosign.pub --private-infrastructure "$@" >/dev/null; }
verify_both() {
  verify "$1/vendor/tags:v1"
  verify --experimental-oci11 "$1/vendor/referrers:v1"
}

cosign generate-key-pair
sign "$SOURCE/tags@$(push_index "$SOURCE/tags:v1")"
sign --registry-referrers-mode oci-1-1 "$SOURCE/referrers@$(push_image "$SOURCE/referrers:v1")"
unsigned=$(push_image "$SOURCE/tags:unsigned")
cli upstream create vendor --url "https://$SOURCE" --prefix vendor --ttl 1s --negative-ttl 1s "${LOOPBACK[@]}"

say "signatures are verified through the cache"
verify_both "$REGISTRY"

say "a signature that is added later is found"
refused "an unsigned image" "no signatures found" verify "$REGISTRY/vendor/tags:unsigned"
sign "$SOURCE/tags@$unsigned"
wait_for 10 "the expiry of the cached miss" verify "$REGISTRY/vendor/tags:unsigned"

say "signatures are verified in every region without the upstream"
stop_source
has_warning() { [[ $(curl -fsSI "https://$REGISTRY/v2/vendor/referrers/manifests/v1") =~ [Ww]arning:\ 299 ]]; }
wait_for 30 "a failed revalidation" has_warning
for region in "${REGIONS[@]}"; do verify_both "$region"; done
