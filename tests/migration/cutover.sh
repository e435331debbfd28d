#!/usr/bin/env bash
# Follows docs/operating/migration.md from a registry with htpasswd accounts, with push replication for a rollback.
. tests/migration/lib.sh
require_source_login
start_source
start_cluster 3
first_url=https://$HOST:${SOURCE#*:}
connection=(--username ci --password-file password "${LOOPBACK[@]}")
index=$(push_index "$SOURCE/team/app:v1")
referrer=$(attach "$SOURCE/team/app:v1")
push_image "$SOURCE/team/app:latest"
push_image "$SOURCE/team/app:obsolete"

say "a dry run copies nothing"
cli import start old --from "$first_url" "${connection[@]}" --dry-run
is_absent "$REGISTRY/team/app:v1"

say "images and accounts are imported"
cli import start old --from "$first_url" "${connection[@]}" --htpasswd htpasswd --wait
cli import verify old
cli grant ci all team
cli access require-login
for region in "${REGIONS[@]}"; do crane auth login "$region" --username ci --password-stdin <password; done
assert_image "$REGISTRY/team/app:v1" "$index"
refused "a push before the cut-over" "read-only while import .old. copies it" crane tag "$REGISTRY/team/app:v1" early

say "after the cut-over, clients write to both registries"
cli import cutover old --source-url "https://$SOURCE"
late=$(push_index "$SOURCE/team/late:v1")
assert_image "${REGIONS[1]}/team/late:v1" "$late"
unread=$(push_image "$SOURCE/team/app:unread")
latest=$(push_image "${REGIONS[2]}/team/app:latest")
crane delete "$REGISTRY/team/app:obsolete"
tags() { crane ls --omit-digest-tags "$REGISTRY/team/app" | paste -sd' '; }
same "the merged tag list" "$(tags)" "latest unread v1"

say "push replication shows new pushes to the clients of the source"
cli mirror create / "https://$SOURCE" --name rollback "${connection[@]}" --wait
assert_image "$SOURCE/team/app:latest" "$latest"
cli mirror remove rollback

say "after finish, the source is not needed"
cli import finish old
stop_source
assert_image "${REGIONS[0]}/team/late:v1" "$late"
assert_image "${REGIONS[1]}/team/app:latest" "$latest"
assert_image "${REGIONS[2]}/team/app:unread" "$unread"
same "the referrer" "$(referrers "$REGISTRY/team/app:v1")" "$referrer"
same "the tag list" "$(tags)" "latest unread v1"
