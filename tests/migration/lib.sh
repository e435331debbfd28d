# shellcheck shell=bash disable=SC2034 # the scripts use the variables
# Starts clusters and source registries for the scripts of this directory.
#
# `run` gives each script its own network and mount namespaces, so ports are fixed. It also sets PROGRAMS, the directory
# of Longshore's programs; LONGSHORE_TEST_DISTRIBUTION, the registry to test with; and DISTRIBUTION_2.
. tests/clients/lib.sh
: "${PROGRAMS:?start this script with tests/migration/run}"

SCRATCH=$(mktemp -d)
finish() {
  local status=$? reason
  set +e
  if [ "$status" -ne 0 ]; then
    reason="${0##*/} failed in: $BASH_COMMAND"
    tail -n 3 "$SCRATCH"/*.log | cut -c -250
    echo "$reason"
  fi
  (end_background)
  grep -o " ${SCRATCH}[^ ]*" /proc/mounts | sort -r | xargs -r umount -l
  rm -rf "$SCRATCH"
  exit "$status"
}
trap finish EXIT
cd "$SCRATCH" || exit

PATH=$PROGRAMS:$PATH
unset HTTP_PROXY HTTPS_PROXY ALL_PROXY http_proxy https_proxy all_proxy "${!AWS_@}"
export HOME=$SCRATCH DOCKER_CONFIG=$SCRATCH REGISTRY_AUTH_FILE=$SCRATCH/config.json LONGSHORE_HOME=$SCRATCH/home
export SSL_CERT_FILE=$SCRATCH/tls/registry.crt CURL_CA_BUNDLE=$SCRATCH/tls/registry.crt
export OTEL_TRACES_EXPORTER=none AWS_EC2_METADATA_DISABLED=true

HOST=registry.example.com
REGISTRY=$HOST:5001
REGIONS=("$HOST:5001" "$HOST:5002" "$HOST:5003")
SOURCE=old.example.com:6000
LOOPBACK=(--allow-network 127.0.0.0/8 --ca-file "$SSL_CERT_FILE")

# A client that falls back to Docker Hub reaches a closed port on loopback.
echo "127.0.0.1 localhost $HOST docker-io.$HOST ${SOURCE%:*} docker.io index.docker.io registry-1.docker.io" >hosts
mount --bind hosts /etc/hosts
cluster-cli cert self-signed 127.0.0.1 "$HOST" "*.$HOST" "${SOURCE%:*}" --output tls >/dev/null

# start_cluster REGIONS [PORT]: without logins. The peer ports are 2000 above the registry's.
start_cluster() {
  local port=${2:-5001} region
  cp -r tls "cluster-$port"
  background cluster-cli dev --open --data "cluster-$port" --regions "$1" --http-port "$port" \
    --peer-port $((port + 2000)) >"cluster-$port.log" 2>&1
  wait_for 120 "the start of the cluster" grep -qx ready "cluster-$port.log"
  for ((region = 0; region < $1; region++)); do
    wait_for 90 "the start of region $region" curl -fsS "https://$HOST:$((port + region))/readyz?for=push"
  done
}

cli() { cluster-cli "$@" --endpoint "127.0.0.1:${PEER_PORT:-7001}"; }

# start_source: STORAGE and AUTH replace those sections of its configuration.
STORAGE="filesystem: {rootdirectory: $SCRATCH/storage}"
AUTH=
start_source() {
  cat >source.yml <<END
version: 0.1
log: {level: error}
storage: {$STORAGE, delete: {enabled: true}, redirect: {disable: true}}
http: {addr: "127.0.0.1:${SOURCE#*:}", tls: {certificate: tls/registry.crt, key: tls/registry.key}}
compatibility: {schema1: {enabled: true}}
$AUTH
END
  # distribution reads every REGISTRY_* variable as configuration.
  background env -u REGISTRY_AUTH_FILE "$LONGSHORE_TEST_DISTRIBUTION" serve source.yml >>requests.log 2>>source.log
  source_pid=$!
  wait_for 30 "the start of the source registry" curl -sS "https://$SOURCE/v2/"
}

stop_source() {
  kill "$source_pid"
  wait "$source_pid" || true
  local index
  for index in "${!BACKGROUND[@]}"; do
    [ "${BACKGROUND[index]}" != "$source_pid" ] || unset 'BACKGROUND[index]'
  done
  BACKGROUND=("${BACKGROUND[@]}")
}

# require_source_login: call before start_source. The account is `ci`, and its password is in the file `password`.
require_source_login() {
  printf 'source password' >password
  cat >htpasswd <<'END'
ci:$2y$05$GqZSvVI9Dz95WHIdYOULm.BBm45IBblCKXCHDR2UhoBYm/bCfTKRC
END
  AUTH="auth: {htpasswd: {realm: source, path: $SCRATCH/htpasswd}}"
  crane auth login "$SOURCE" --username ci --password-stdin <password
}

# count_requests PATTERN: how many requests in the source's access log match
count_requests() { grep -cE "\"$1" requests.log || true; }

# push_image REFERENCE, push_index REFERENCE: push random content, and print its digest
push_image() { push_layout layout "$1"; }
push_index() { push_layout both "$1"; }
push_layout() {
  local directory
  directory=$(mktemp -d -p "$SCRATCH")
  "$1" "$directory" amd64
  regctl image copy "ocidir://$directory@$(digest_of "$directory")" "$2" >&2 && digest_of "$directory"
}

# attach REFERENCE: pushes a referrer, and prints its digest
attach() {
  echo "$RANDOM" | regctl artifact put --artifact-type application/vnd.example.sbom --subject "$1" \
    --format '{{.Manifest.GetDescriptor.Digest}}'
}

referrers() { regctl artifact list "$1" --format '{{range .Descriptors}}{{println .Digest}}{{end}}'; }

# assert_image REFERENCE DIGEST: skopeo downloads and verifies all of it
assert_image() {
  rm -rf pulled
  skopeo --insecure-policy copy --quiet --all --preserve-digests "docker://$1" dir:pulled
  same "the digest of $1" "$(skopeo manifest-digest pulled/manifest.json)" "$2"
}

is_absent() { [[ $(crane manifest "$1" 2>&1) =~ (MANIFEST|NAME)_UNKNOWN ]]; }
