#!/usr/bin/env bash
# containerd, podman and dockerd use three regions as a mirror of Docker Hub, and share one cached copy.
. tests/migration/lib.sh
start_source
start_cluster 3
nginx=$(push_index "$SOURCE/library/nginx:stable")
push_image "$SOURCE/team/app:v1"
push_image "$REGISTRY/library/nginx:stable"
: >requests.log

cli upstream create docker.io --url "https://$SOURCE" --prefix docker.io "${LOOPBACK[@]}"
secret=$(cli robot create nodes --ttl 1d)
cli grant nodes pull docker.io
cli access require-login
for region in "${REGIONS[@]}"; do wait_for 30 "a challenge from $region" asks_for_login "$region"; done

say "containerd pulls from two repositories, with a login"
mkdir -p certs.d/docker.io
cat >certs.d/docker.io/hosts.toml <<END
[host."https://${REGIONS[0]}"]
  capabilities = ["pull", "resolve"]
END
cat >containerd.toml <<END
version = 2
root = "$SCRATCH/containerd/root"
state = "$SCRATCH/containerd/state"
disabled_plugins = ["io.containerd.grpc.v1.cri"]
[grpc]
  address = "$SCRATCH/containerd.sock"
END
background containerd --config containerd.toml >containerd.log 2>&1
ctr=(ctr --address "$SCRATCH/containerd.sock")
wait_for 60 "the start of containerd" "${ctr[@]}" version
pull=("${ctr[@]}" images pull --hosts-dir certs.d --snapshotter native --platform linux/amd64)
refused "a pull without a login" "denied|authoriz" "${pull[@]}" docker.io/library/nginx:stable
for image in library/nginx:stable team/app:v1; do "${pull[@]}" --user "nodes:$secret" "docker.io/$image" >/dev/null; done
same "containerd's digest" "$("${ctr[@]}" images ls | awk '/nginx/ { print $3 }')" "$nginx"

say "podman pulls through a mirror with a path"
cat >registries.conf <<END
[[registry]]
location = "docker.io"
[[registry.mirror]]
location = "${REGIONS[1]}/docker.io"
END
export CONTAINERS_REGISTRIES_CONF=$SCRATCH/registries.conf
podman=(podman --root "$SCRATCH/podman" --runroot "$SCRATCH/run" --tmpdir "$SCRATCH/tmp" --storage-driver vfs)
"${podman[@]}" login --username nodes --password-stdin "${REGIONS[1]}" <<<"$secret"
id=$("${podman[@]}" pull --quiet --platform linux/amd64 docker.io/nginx:stable)

say "dockerd pulls through the host alias, although it sends its Docker Hub login"
cli grant '*' pull docker.io --network 127.0.0.0/8 --yes
echo "{\"registry-mirrors\": [\"https://docker-io.${REGIONS[2]}\"]}" >daemon.json
mkdir docker-config
echo "{\"auths\": {\"https://index.docker.io/v1/\": {\"auth\": \"$(printf hub-user:hub-password | base64)\"}}}" >docker-config/config.json
background dockerd --config-file daemon.json --containerd "$SCRATCH/containerd.sock" --data-root "$SCRATCH/docker" \
  --exec-root "$SCRATCH/exec" --pidfile "$SCRATCH/docker.pid" -H "unix://$SCRATCH/docker.sock" \
  --bridge=none --iptables=false >dockerd.log 2>&1
docker=(docker --config docker-config -H "unix://$SCRATCH/docker.sock")
wait_for 60 "the start of dockerd" "${docker[@]}" info
"${docker[@]}" pull --quiet --platform linux/amd64 nginx:stable
same "dockerd's image" "$("${docker[@]}" image inspect --format '{{.Id}}' nginx:stable)" "sha256:$id"

say "the upstream served everything once"
same "the list of repeated downloads" "$(grep -oE 'GET /v2/\S+/(blobs|manifests)/\S+' requests.log | sort | uniq -d)" ""
# A config and two layers for each image, and nothing for the other platform.
same "the number of blob downloads" "$(count_requests 'GET \S+/blobs/')" 6

say "an unknown namespace does not reach the local repository of the same name"
cli grant nodes pull library
status_of() { curl -sS -o /dev/null -w '%{http_code}' -u "nodes:$secret" "https://$REGISTRY/v2/library/nginx/manifests/stable$1"; }
same "the status without ns" "$(status_of '')" 200
same "the status with an unknown ns" "$(status_of '?ns=unknown.example.com')" 404
