# shellcheck shell=bash
# Follows docs/operating/deployment.md with the package, on Debian 13 under systemd. Needs `.ci/install-tools release`.
. tests/packaging/lib.sh

TMPDIR=$SCRATCH tests/dns/journey "$OUT" | tee "$SCRATCH/printed"
grep '^ok: ' "$SCRATCH/printed" >&3
