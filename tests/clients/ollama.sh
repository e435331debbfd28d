#!/usr/bin/env bash
# needs: ollama python3
# shellcheck source=tests/clients/counting.bash
. "$(dirname "$0")/counting.bash"

# The port follows the peer ports that `run` has chosen.
export OLLAMA_HOST=127.0.0.1:$((${PEER#*:} + 10)) OLLAMA_MODELS=$SCRATCH/models OLLAMA_NO_CLOUD=1 HOME=$SCRATCH
background ollama serve >"$SCRATCH/ollama.log" 2>&1
wait_for 90 "the start of Ollama" ollama list
version "$(ollama --version | awk '{ print $NF }')"

# Ollama splits transfers into parts of 100 MB.
size=110000000
cut=20000000
overhead=1000000
# What socket buffers hold when a connection closes. Ollama closes its first GET of each blob after the headers.
buffered=20000000

# store FILE TYPE: moves a file into Ollama's store, and prints its descriptor
store() {
  local digest
  digest=$(sha256 "$1")
  printf '{"mediaType":"application/vnd.%s","digest":"sha256:%s","size":%s}' "$2" "$digest" "$(stat -c %s "$1")"
  mv "$1" "$OLLAMA_MODELS/blobs/sha256-$digest"
}

# create NAME: a model with random weights
create() {
  mkdir -p "$OLLAMA_MODELS/blobs" "$OLLAMA_MODELS/manifests/$1"
  head -c "$size" /dev/urandom >"$SCRATCH/weights"
  weights=$(sha256 "$SCRATCH/weights")
  printf '{"model_format":"gguf"}' >"$SCRATCH/config"
  printf '{"schemaVersion":2,"mediaType":"application/vnd.docker.distribution.manifest.v2+json","config":%s,"layers":[%s]}' \
    "$(store "$SCRATCH/config" docker.container.image.v1+json)" "$(store "$SCRATCH/weights" ollama.image.model)" \
    >"$OLLAMA_MODELS/manifests/$1/latest"
}

# pull WHAT ARGUMENT...
pull() {
  rm -rf "${OLLAMA_MODELS:?}"/{blobs,manifests}/*
  transfers "$1" down "$size" $((size + buffered)) ollama pull "${@:2}"
  same "the pulled model" "$(sha256 "$OLLAMA_MODELS/blobs/sha256-$weights")" "$weights"
}

# The balancer would record the broken connection as a 502.
start_proxy "${REGIONS%% *}" --login --cut-after "$cut"
create "$PROXY/clients/ollama"
transfers "interrupted push through a login proxy" up $((size + cut)) $((size + cut + overhead)) \
  ollama push --insecure "$PROXY/clients/ollama"
transfers "repeated push" up 1 10000 ollama push --insecure "$PROXY/clients/ollama"

start_proxy "$REGISTRY" --login
pull "pull through a login proxy" --insecure "$PROXY/clients/ollama"

start_proxy "$REGISTRY"
if [ -n "$OPEN" ]; then
  create "$PROXY/clients/ollama"
  transfers "push with TLS" up "$size" $((size + overhead)) ollama push "$PROXY/clients/ollama"
else
  refused "a pull without a login" "Ollama cannot send a password" ollama pull "$PROXY/clients/ollama"
  "$CLUSTER_CLI" grant '*' pull clients/ollama --network 127.0.0.0/8 --yes --endpoint "$PEER" >/dev/null
  for region in $REGIONS; do
    wait_for 30 "the grant in $region" curl -fsS "https://$region/v2/clients/ollama/tags/list"
  done
fi
pull "pull with TLS and no login" "$PROXY/clients/ollama"
