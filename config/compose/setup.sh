#!/bin/sh
# Gives virginia and tokyo their join tokens, and creates the user dev. It can be repeated after an interruption.
set -eu
umask 077
cd /bootstrap
[ ! -e complete ] || exit 0

retry() {
  deadline=$(($(./busybox date +%s) + 120))
  until "$@" >/tmp/output 2>&1; do
    if [ "$(./busybox date +%s)" -ge "$deadline" ]; then
      ./busybox cat /tmp/output >&2
      echo "error: \"$*\" failed for two minutes: read \"docker compose logs\", then repeat \"docker compose up --detach\"" >&2
      exit 1
    fi
    ./busybox sleep 1
  done
}

is_ready() { /usr/bin/cluster-cli wait --for "ready=$1" --timeout 2s; }

create_token() {
  /usr/bin/cluster-cli token create --join --quiet --region "$1" --ttl 10min >token.new && ./busybox mv token.new "$1.token"
}

create_user() {
  /usr/bin/cluster-cli user add dev --password-stdin <password || /usr/bin/cluster-cli user passwd dev --password-stdin <password
}

retry is_ready paris
for region in virginia tokyo; do
  is_ready "$region" >/dev/null 2>&1 || retry create_token "$region"
  retry is_ready "$region"
  ./busybox rm -f "$region.token"
done

[ -s password ] || ./busybox head -c 24 /dev/urandom | ./busybox base64 >password
retry create_user
retry /usr/bin/cluster-cli grant dev all ""
retry /usr/bin/cluster-cli role set dev operate

: >complete
echo "The cluster is ready. To print the password of the user dev, run: docker compose run --rm -T password"
