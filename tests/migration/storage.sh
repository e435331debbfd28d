#!/usr/bin/env bash
# Imports the storage directory and the bucket of a real registry, with untagged and schema 1 manifests.
. tests/migration/lib.sh

mkdir -p storage objects/registry
printf 'aws_access_key_id = registry\naws_secret_access_key = registry-secret\n' >keys
endpoint=http://127.0.0.1:9000
background env MINIO_ROOT_USER=registry MINIO_ROOT_PASSWORD=registry-secret MINIO_BROWSER=off MINIO_UPDATE=off \
  minio server objects --address "${endpoint#http://}" --quiet >minio.log 2>&1
wait_for 60 "the start of MinIO" curl -fsS "$endpoint/minio/health/ready"

export LONGSHORE_IMPORT_DIRECTORIES=$SCRATCH/storage LONGSHORE_IMPORT_BUCKETS=s3://registry/old
export LONGSHORE_IMPORT_BUCKET_ENDPOINT=$endpoint LONGSHORE_IMPORT_BUCKET_CREDENTIALS=$SCRATCH/keys
start_cluster 3

fingerprint() { find "$1" -printf '%p %T@\n' -type f -exec sha256sum {} + | sort | sha256sum; }

# write_to_directory FILE PATH, write_to_bucket FILE PATH
write_to_directory() { cp "$1" "storage/$2"; }
write_to_bucket() {
  curl -fsS --aws-sigv4 aws:amz:us-east-1:s3 --user registry:registry-secret -H "x-amz-content-sha256: $(sha256 "$1")" \
    -X PUT --data-binary "@$1" "$endpoint/registry/old/$2"
}

# check NAME FROM FILES: fills the registry's repositories below NAME, and imports FROM, whose files are in FILES
check() {
  local name=$1 from=$2 files=$3 schema1 untagged index referrer layer corrupt before
  say "$name: filling the source"
  # Only distribution 2 accepts schema 1. Version 3 inherits such manifests in an upgrade.
  LONGSHORE_TEST_DISTRIBUTION=$DISTRIBUTION_2 start_source
  random_layer layer.tar legacy 100000
  crane append --new_layer layer.tar --new_tag "$SOURCE/$name/legacy:v2"
  skopeo --insecure-policy copy --quiet --format v2s1 --digestfile digest \
    "docker://$SOURCE/$name/legacy:v2" "docker://$SOURCE/$name/legacy:v1"
  schema1=$(cat digest)
  stop_source
  start_source
  untagged=$(push_image "$SOURCE/$name/app:latest")
  index=$(push_index "$SOURCE/$name/app:latest")
  referrer=$(attach "$SOURCE/$name/app:latest")
  push_image "$SOURCE/$name/app:broken"
  layer=$(crane manifest "$SOURCE/$name/app:broken" | jq '.layers[0]')
  corrupt=$(jq -r .digest <<<"$layer")
  stop_source
  head -c "$(jq .size <<<"$layer")" /dev/zero >zeros
  "write_to_$name" zeros "docker/registry/v2/blobs/sha256/${corrupt:7:2}/${corrupt:7}/data"
  before=$(fingerprint "$files")

  say "$name: the import names the corrupt blob, and copies everything else"
  cli policy set "$name" --schema1 accept
  refused "an import with a corrupt blob" "$corrupt" cli import start "$name" --from "$from" --wait
  cat refused
  is_absent "$REGISTRY/$name/app:broken"
  assert_image "${REGIONS[0]}/$name/app:latest" "$index"
  assert_image "${REGIONS[1]}/$name/app@$untagged" "$untagged"
  assert_image "${REGIONS[2]}/$name/legacy:v1" "$schema1"
  assert_image "${REGIONS[0]}/$name/legacy@$schema1" "$schema1"
  same "the schema version" "$(jq .schemaVersion pulled/manifest.json)" 1
  same "the referrer" "$(referrers "$REGISTRY/$name/app:latest")" "$referrer"
  refused "the verification" broken cli import verify "$name"
  same "the fingerprint of the source" "$(fingerprint "$files")" "$before"
}

check directory "$SCRATCH/storage" storage
STORAGE="s3: {bucket: registry, rootdirectory: /old, region: us-east-1, regionendpoint: '$endpoint', secure: false,
  forcepathstyle: true, accesskey: registry, secretkey: registry-secret}"
check bucket s3://registry/old objects/registry/old
