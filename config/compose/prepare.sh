#!/bin/sh
# Runs before the nodes, at every `docker compose up`. Generates their pre-shared secret and the password of the user dev.
# Permits paris to create a cluster, the first time only.
set -eu

chown 65532:65532 /bootstrap /regions/*
# Longshore's image has no shell, and setup.sh needs one.
cp -f /bin/busybox /bootstrap/busybox

for file in /bootstrap/secret /bootstrap/password; do
  [ -s "$file" ] || (umask 077 && head -c 33 /dev/urandom | base64 >"$file")
  chown 65532:65532 "$file"
done

if [ ! -e /bootstrap/prepared ] && [ -z "$(find /regions -mindepth 2 -maxdepth 2 ! -name lost+found)" ]; then
  touch /bootstrap/init
fi
touch /bootstrap/prepared
