# shellcheck shell=bash
# Builds the release's commit again, with another directory, umask and time zone, and nothing cached.
. tests/packaging/lib.sh

commit=$(release_commit)
if [[ $commit == *-dirty ]]; then
  echo "error: the release has uncommitted changes, so a clone cannot reproduce it. Commit them and build it again"
  exit 1
fi
umask 077
git clone --quiet . "$SCRATCH/clone"
cd "$SCRATCH/clone"
git checkout --quiet "$commit"
mapfile -t options < <(jq -r '.metadata.properties[] | select(.name == "longshore:unoptimised") | "--unoptimised", .value' \
  "$OUT"/*.cdx.json)
env -u CARGO_TARGET_DIR TZ=JST-9 USER=other .ci/release "${options[@]}" "$SCRATCH/second"
diff "$OUT/SHA256SUMS" "$SCRATCH/second/SHA256SUMS"
passed "a second build in another directory has the same checksums"
