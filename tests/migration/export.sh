#!/usr/bin/env bash
# regctl reads a full export, and a second cluster restores it and an incremental export.
. tests/migration/lib.sh
mkdir transfer
start_source
start_cluster 3
untagged=$(push_image "$REGISTRY/team/app:v1")
index=$(push_index "$REGISTRY/team/app:v1")
referrer=$(attach "$REGISTRY/team/app:v1")
base=$(push_image "$REGISTRY/team/tool:base")
cli export team --output transfer/full

say "regctl copies the full export into another registry"
regctl image copy --referrers "ocidir://transfer/full@$index" "$SOURCE/app:v1"
assert_image "$SOURCE/app:v1" "$index"
same "the referrer that regctl copied" "$(referrers "$SOURCE/app:v1")" "$referrer"
same "the digest that regctl finds by tag" "$(regctl image digest ocidir://transfer/full:base)" "$base"
skopeo --insecure-policy copy --quiet --preserve-digests oci:transfer/full:team/tool:base "docker://$SOURCE/tool:base"
assert_image "$SOURCE/tool:base" "$base"

say "an incremental export omits the layers of the full one"
random_layer layer.tar added 1000
crane append --base "$REGISTRY/team/tool:base" --new_layer layer.tar --new_tag "$REGISTRY/team/tool:base"
moved=$(crane digest "$REGISTRY/team/tool:base")
# One image needs nothing from the full export, and one needs only blobs of another repository.
crane append --new_layer layer.tar --new_tag "$REGISTRY/team/added:v1"
crane copy "$REGISTRY/team/app:v1" "$REGISTRY/team/copy:v1"
cli export team --output transfer/delta.tar --since transfer/full
[ "$(stat -c %s transfer/delta.tar)" -lt 1000000 ] || fail "the incremental export holds a layer of the full one"

say "a second cluster refuses the incremental export without its base"
start_cluster 1 5101
second=$HOST:5101 PEER_PORT=7101
refused "an incremental export without its base" sha256: cli import start early --from "$SCRATCH/transfer/delta.tar" --wait
cat refused
is_absent "$second/team/tool:base"
is_absent "$second/team/added:v1"
cli import cancel early

say "it restores both in order"
cli import start full --from "$SCRATCH/transfer/full" --wait
cli import finish full
assert_image "$second/team/tool:base" "$base"
cli import start delta --from "$SCRATCH/transfer/delta.tar" --wait
assert_image "$second/team/tool:base" "$moved"
assert_image "$second/team/copy:v1" "$index"
assert_image "$second/team/app@$untagged" "$untagged"
same "the referrer" "$(referrers "$second/team/app:v1")" "$referrer"
