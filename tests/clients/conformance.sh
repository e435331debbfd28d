#!/usr/bin/env bash
# needs: conformance
# The OCI's own suite, with all that it can ask for.
. "$(dirname "$0")/lib.sh"
version "$(go version -m "$(command -v conformance)" 2>/dev/null | sed -n 's/^\tmod\t[^\t]*\t\([^\t]*\).*/\1/p')"
# It pushes images before what they name.
"$CLUSTER_CLI" policy set clients/official --sparse accept --endpoint "$PEER" >/dev/null
cd "$SCRATCH"
export OCI_REGISTRY=$REGISTRY OCI_TLS=enabled OCI_VERSION=dev OCI_RESULTS_DIR=$SCRATCH/results
export OCI_REPO1=clients/official/one OCI_REPO2=clients/official/two OCI_USERNAME=$LOGIN OCI_PASSWORD=$LOGIN_SECRET
export OCI_API_BLOBS_DIGEST_HEADER=true OCI_API_BLOBS_UPLOAD_CANCEL=true OCI_API_MANIFESTS_DIGEST_HEADER=true
export OCI_API_MANIFESTS_TAG_PARAM=true OCI_DATA_SPARSE=true OCI_DATA_SHA512=true
conformance >"$SCRATCH/conformance.log" 2>&1
count() { grep -oE "$1=\"[0-9]+\"" "$SCRATCH/results/junit.xml" | head -n 1 | tr -dc 0-9; }
skipped=$(count skipped) || skipped=0
same "what failed" "$(count failures)" 0
same "what was in error" "$(count errors)" 0
did "$(count tests) tests, $skipped skipped, 0 failed"
