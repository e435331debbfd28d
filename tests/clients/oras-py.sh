#!/usr/bin/env bash
# needs: oras-python python3
# shellcheck source=tests/clients/counting.bash
. "$(dirname "$0")/counting.bash"
version "$(oras-python -c 'import oras; print(oras.__version__)')"

# oras BACKEND push|pull REPOSITORY...: one client object handles all repositories
oras() {
  env --chdir "$SCRATCH" HOME="$SCRATCH" oras-python - "$@" <<'END'
import sys
from os import environ
from oras.client import OrasClient

backend, action, *repositories = sys.argv[1:]
client = OrasClient(auth_backend=backend, tls_verify=environ["SSL_CERT_FILE"])
client.login(environ["LOGIN"], environ["LOGIN_SECRET"], hostname=environ["PROXY"])
for repository in repositories:
    target = f"{environ['PROXY']}/clients/{repository}:v1"
    if action == "push":
        client.push(target=target, files=["weights"])
    else:
        client.pull(target=target, outdir="pulled")
END
}
size=$((40 * 1024 * 1024))
overhead=1000000
head -c "$size" /dev/urandom >"$SCRATCH/weights"

# The balancer does not drain a refused body. With Basic authentication, each request is first sent without credentials.
start_proxy "${REGIONS%% *}"
transfers "push with Basic authentication" up "$size" $((2 * size + overhead)) oras basic push oras-basic

start_proxy "$REGISTRY"
transfers "push with the default login" up "$size" $((size + overhead)) oras token push oras
transfers "pull from two repositories" down $((2 * size)) $((2 * size + overhead)) oras token pull oras-basic oras
cmp "$SCRATCH/weights" "$SCRATCH/pulled/weights"
