#!/bin/sh
# Waits until the nodes have formed the cluster. It can be repeated after an interruption.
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

for region in paris virginia tokyo; do
  retry /usr/bin/cluster-cli wait --for "ready=$region" --timeout 2s
done

# If only the bootstrap volume was lost, the cluster still has the previous password.
set_password() { /usr/bin/cluster-cli user passwd dev --password-stdin <password; }
retry set_password

: >complete
echo "The cluster is ready. To print the password of the user dev, run: docker compose run --rm -T password"
