#!/usr/bin/env bash
# Push replication into a real registry with a login converges after an outage and the loss of the leader.
. tests/migration/lib.sh
require_source_login
start_source
start_cluster 3
has_digest() { [ "$(crane digest "$1")" = "$2" ]; }

say "existing images and their referrers are replicated"
index=$(push_index "$REGISTRY/team/app:v1")
referrer=$(attach "$REGISTRY/team/app:v1")
push_image "$REGISTRY/private/app:v1"
cli mirror create team "https://$SOURCE" --prune --username ci --password-file password "${LOOPBACK[@]}" --wait
assert_image "$SOURCE/team/app:v1" "$index"
same "the referrer" "$(referrers "$SOURCE/team/app:v1")" "$referrer"
is_absent "$SOURCE/private/app:v1"

say "blobs that the target has are mounted"
: >requests.log
crane copy "$REGISTRY/team/app:v1" "$REGISTRY/team/copy:v1"
cli mirror status team --wait
assert_image "$SOURCE/team/copy:v1" "$index"
same "the number of uploads" "$(count_requests '(PUT|PATCH) \S+/uploads/')" 0

say "a deletion is replicated"
deleted=$(push_image "$REGISTRY/team/app:temporary")
wait_for 60 "the replication of a push" has_digest "$SOURCE/team/app:temporary" "$deleted"
crane delete "$REGISTRY/team/app@$deleted"
wait_for 60 "the replication of a deletion" is_absent "$SOURCE/team/app:temporary"

say "pushes during an outage arrive, although the leader is killed"
stop_source
push_image "$REGISTRY/team/app:latest"
latest=$(push_image "$REGISTRY/team/app:latest")
kill -9 "$(cli status --json | jq -e 'first(.regions[].nodes[].status | select(.is_leader) | .process_id)')"
start_source
wait_for 120 "the replication after the outage" has_digest "$SOURCE/team/app:latest" "$latest"
assert_image "$SOURCE/team/app:latest" "$latest"
