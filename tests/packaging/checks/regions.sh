# shellcheck shell=bash
# Pushes the release to one region of a cluster that runs the tarball's programs, and pulls it from another.
. tests/packaging/lib.sh

unpack_tarball
cd "$SCRATCH"
export HOME=$SCRATCH
cluster-cli dev --open &
eventually cluster-cli wait --for ready=tokyo --timeout 5s
cluster-cli user create tester --password-stdin <<<"$PASSWORD"

push_image 5001
pull_image 5003
passed "the image has the same digests in another region"

"$TOOLS/helm/bin/helm" push --plain-http "$OUT"/*.tgz oci://127.0.0.1:5001/charts 2>&1 | grep ^Digest: >pushed
"$TOOLS/helm/bin/helm" pull --plain-http oci://127.0.0.1:5003/charts/longshore --version "$(release_version)" 2>&1 |
  grep -xFf pushed
cmp "$OUT"/*.tgz ./*.tgz
passed "the chart has the same digest in another region"

paris=http://127.0.0.1:5001/v2/longshore tokyo=http://127.0.0.1:5003/v2/longshore
type=application/vnd.oci.image.manifest.v1+json
printf '{}' >empty
empty=$(push_blob $paris empty)
sbom=$(push_blob $paris "$OUT"/*.cdx.json)
jq --arg mediaType $type --arg empty "$empty" --arg digest "$sbom" --argjson size "$(stat -c %s "$OUT"/*.cdx.json)" '{
  schemaVersion: 2, $mediaType, artifactType: "application/vnd.cyclonedx+json",
  config: {mediaType: "application/vnd.oci.empty.v1+json", digest: $empty, size: 2},
  layers: [{mediaType: "application/vnd.cyclonedx+json", $digest, $size}],
  subject: (.manifests[0] | {mediaType, digest, size})
}' "$OUT/image/index.json" >manifest
request -X PUT -H "Content-Type: $type" --data-binary @manifest $paris/manifests/sbom
referrer=$(request "$tokyo/referrers/$(jq -r .subject.digest manifest)" | jq -r '.manifests[].digest')
request -H "Accept: $type" "$tokyo/manifests/$referrer" | cmp - manifest
request "$tokyo/blobs/$sbom" | cmp - "$OUT"/*.cdx.json
passed "the SBOM is the image's referrer in another region, with the same digest"
