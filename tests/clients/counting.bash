# Counts the bytes that a client transfers, including headers and TLS. A script sources this instead of lib.sh.
# shellcheck source=tests/clients/lib.sh
. "$(dirname "$0")/lib.sh"

# start_proxy HOST:PORT [OPTION...]: starts counting_proxy.py, and sets PROXY to its address
start_proxy() {
  local port_file
  port_file=$(mktemp -p "$SCRATCH")
  background python3 "$(dirname "$0")/counting_proxy.py" "$SCRATCH/bytes" "${1#*:}" "${@:2}" >"$port_file"
  wait_for 30 "the start of the proxy" test -s "$port_file"
  PROXY=127.0.0.1:$(cat "$port_file")
  export PROXY
}

# transfers WHAT up|down MIN MAX COMMAND...: the command succeeds, and the proxies count this many bytes
transfers() {
  local bytes
  : >"$SCRATCH/bytes"
  "${@:5}" >"$SCRATCH/output" 2>&1 || fail "$1 failed: $(tail -c 1000 "$SCRATCH/output")"
  bytes=$(awk -v direction="$2" '$1 == direction { sum += $2 } END { printf "%d", sum }' "$SCRATCH/bytes")
  ((bytes >= $3 && bytes <= $4)) || fail "$1 transferred $bytes bytes, expected $3 to $4"
  did "$1: $bytes bytes"
}
