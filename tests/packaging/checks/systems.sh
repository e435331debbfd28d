# shellcheck shell=bash
# On each system, one machine runs `init` and another `join`. They find each other and their bucket through DNS.
#
# Debian is real, and gets the package. The others are imitated: a root has only the tarball, a build of that system's
# glibc or of an older one, its usual nsswitch.conf, and Debian 12's builds of the NSS modules.
. tests/packaging/lib.sh

# NAME | ROOT OR GLIBC | passwd | hosts | the modules that the programs must load
# Debian 12 has the modules that a machine gets with SSSD and libnss-myhostname.
systems=(
  'Debian 12|debian|sss files systemd|files dns myhostname|myhostname sss'
  'Debian 13|debian-13|files systemd|files myhostname resolve [!UNAVAIL=return] dns|myhostname resolve'
  'Ubuntu 22.04|2.34|files systemd|files dns|'
  'Ubuntu 24.04|2.39|files systemd|files dns|'
  'Red Hat 8|2.28|sss files systemd|files dns myhostname|dns'
  'Red Hat 9|2.34|sss files systemd|files dns myhostname|myhostname sss'
  'Red Hat 10|2.39|files systemd|files dns myhostname|myhostname'
)
declare -A addresses=([paris]=127.0.1.1 [virginia]=127.0.1.2)
name=registry.example.com

unpack_tarball
cd "$SCRATCH"
cluster-cli cert self-signed $name "*.$name" --output .
printf 'aws_access_key_id = tester\naws_secret_access_key = %s\n' "$PASSWORD" >credentials
serve_names bucket.example.com,127.0.0.1 "paris.$name,${addresses[paris]}"
mkdir -p objects/registry
env -i MINIO_ROOT_USER=tester "MINIO_ROOT_PASSWORD=$PASSWORD" MINIO_BROWSER=off MINIO_UPDATE=off "HOME=$SCRATCH" \
  "$TOOLS/minio/bin/minio" server objects --quiet --address 127.0.0.1:9000 &
eventually request http://127.0.0.1:9000/minio/health/cluster

# make_machine ROOT: for the system in $base, $passwd and $hosts.
make_machine() {
  local libraries=$1/lib64
  if [[ $base == debian* ]]; then
    mount_copy "$TOOLS/$base" "$1"
    cp "$OUT"/*_amd64.deb "$1/current.deb"
    inside "$1" dpkg --force-unsafe-io --install /current.deb
    libraries=$1/usr/lib/x86_64-linux-gnu
  else
    mkdir -p "$1"/{etc,lib64,proc,root,usr/local}
    install -d -m 1777 "$1/tmp"
    cp -L "$TOOLS/glibc-$base"/x86_64-*/sysroot/lib64/*.so.? "$libraries"
    # Debian's libgcc_s needs glibc 2.35. This one is built for old versions.
    cp -L "$TOOLS/libgcc/lib/libgcc_s.so.1" "$libraries"
    tar -xzf "$OUT"/*-amd64.tar.gz -C "$1/usr/local" --strip-components=1
    systemd-sysusers --root "$1"
  fi
  [ "$base" = debian-13 ] || find "$TOOLS/nss" -name '*.so.2' -exec cp -L -t "$libraries" {} +
  mount -t proc proc "$1/proc"
  rm -f "$1/etc/resolv.conf"
  echo 'nameserver 127.0.0.1' >"$1/etc/resolv.conf"
  printf 'passwd: %s\ngroup: %s\nhosts: %s\n' "$passwd" "$passwd" "$hosts" >"$1/etc/nsswitch.conf"
  install -D -t "$1/etc/ssl/certs" "$TOOLS/debian/etc/ssl/certs/ca-certificates.crt"
  cp registry.crt registry.key credentials "$1/root"
}

# set_up REGION ARGUMENT...: without systemd, the command exits with 3, and is repeated once the node runs.
set_up() {
  local root=$directory/$1 status=0
  local command=(
    cluster-cli "${@:2}" --region "$1" --address "${addresses[$1]}" --set "http.listen=${addresses[$1]}:5000"
    --set "metrics.listen=${addresses[$1]}:5100" --bucket "s3://registry/$number/$1"
    --bucket-endpoint http://bucket.example.com:9000 --bucket-credentials /root/credentials
  )
  make_machine "$root"
  inside "$root" "${command[@]}" || status=$?
  [ "$status" -eq 3 ]
  env -i PATH=/usr/local/bin:/usr/bin "$(command -v chroot)" \
    "--userspec=$(grep ^longshore: "$root/etc/passwd" | cut -d : -f 3,4)" "$root" \
    longshore-node --config /etc/longshore/node.toml &
  nodes+=($!)
  eventually test -S "$root/var/lib/longshore/admin.sock"
  inside "$root" "${command[@]}"
}

for number in "${!systems[@]}"; do
  IFS='|' read -r system base passwd hosts modules <<<"${systems[number]}"
  directory=$SCRATCH/$number
  nodes=()
  set_up paris init --name $name --chain-file /root/registry.crt --key-file /root/registry.key --external-dns --open
  token=$(inside "$directory/paris" cluster-cli token create --join --region virginia | grep -om 1 'lsj1-\w*')
  set_up virginia join "paris.$name:7000" --token "$token"

  options=(--cacert registry.crt)
  for region in paris virginia; do options+=(--resolve "$region.$name:5000:${addresses[$region]}"); done
  for region in paris virginia; do eventually request "${options[@]}" "https://$region.$name:5000/readyz?for=push"; done
  head -c 1M /dev/urandom >blob
  digest=$(push_blob "https://paris.$name:5000/v2/test" blob "${options[@]}")
  find "objects/registry/$number/paris" -name "*${digest: -32}*" | grep .
  request "${options[@]}" "https://virginia.$name:5000/v2/test/blobs/$digest" | cmp - blob

  # A name that DNS denies reaches the last module.
  status=0
  env -i PATH=/usr/local/bin:/usr/bin HOME=/root LD_DEBUG=files "$(command -v chroot)" "$directory/virginia" \
    cluster-cli join missing.example.com:7000 --region tokyo --token "$token" --config /root/other.toml 2>trace || status=$?
  [ "$status" -eq 3 ]
  for module in $modules; do grep "calling init: .*/libnss_$module.so" trace; done

  kill "${nodes[@]}"
  for node in "${nodes[@]}"; do wait "$node"; done
  [[ $base == debian* ]] || system+=", imitated with glibc $base"
  passed "$system: init, join, a push into a bucket and a pull; NSS modules that were seen to load: ${modules:-none}"
done
