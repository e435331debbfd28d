#!/usr/bin/env bash
# needs: containerd ctr
# needs root
. "$(dirname "$0")/lib.sh"
version "$(containerd --version | cut -d' ' -f3)"
cat >"$SCRATCH/config.toml" <<END
version = 2
root = "$SCRATCH/root"
state = "$SCRATCH/state"
disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.snapshotter.v1.btrfs", "io.containerd.snapshotter.v1.zfs", "io.containerd.snapshotter.v1.aufs", "io.containerd.snapshotter.v1.devmapper"]
[grpc]
  address = "$SCRATCH/socket"
END
background containerd --config "$SCRATCH/config.toml" >"$SCRATCH/containerd.log" 2>&1
ctr() { command ctr --address "$SCRATCH/socket" "$@"; }
wait_for 60 "containerd" ctr version
# containerd-2.sh runs this script too, and each run ends by making its repository public.
repository=clients/$(basename "$SCRATCH")
here=$REGISTRY/$repository

both "$SCRATCH/both"
digest=$(digest_of "$SCRATCH/both")
tar -C "$SCRATCH/both" -cf "$SCRATCH/both.tar" .
ctr images import --all-platforms --digests --base-name imported "$SCRATCH/both.tar" >/dev/null
ctr images push --user "$LOGIN:$LOGIN_SECRET" "$here:both" "imported@$digest" >/dev/null
cmp <(raw "$repository" both) "$SCRATCH/both/blobs/sha256/${digest#sha256:}"
did "push of two architectures"
# The tag resolves to the same digest already: nothing is to be sent.
ctr images push --user "$LOGIN:$LOGIN_SECRET" "$here:both" "imported@$digest" >/dev/null
ctr images tag "imported@$digest" "$here:again" >/dev/null
ctr images push --user "$LOGIN:$LOGIN_SECRET" "$here:again" >/dev/null
cmp <(raw "$repository" again) <(raw "$repository" both)
did "push of what is there, under the same tag and another"

forget() {
  ctr images ls --quiet | while read -r image; do ctr images rm --sync "$image" >/dev/null; done
  ctr content ls --quiet | while read -r content; do ctr content rm "$content" >/dev/null; done
}
for reference in "$here:both" "$here@$digest"; do
  forget
  ctr images pull --user "$LOGIN:$LOGIN_SECRET" --all-platforms --snapshotter native "$reference" >/dev/null
  same "what is missing of $reference" "$(ctr images check "name==$reference" | awk 'NR > 1 { print $4 }')" "complete"
  # An index, two manifests, two configs and four layers.
  same "the content of $reference" "$(ctr content ls --quiet | wc -l)" 9
done
did "pull by tag and by digest"
forget
behind_burst "$repository" ctr images pull --user "$LOGIN:$LOGIN_SECRET" --all-platforms --snapshotter native "$here:both"

wait_for 60 "a confirmed block" "$CLUSTER_CLI" block create "$repository:again" --reason test --endpoint "$PEER"
refused "a pull of a blocked image" 403 ctr images pull --user "$LOGIN:$LOGIN_SECRET" --snapshotter native "$here:again"
layout "$SCRATCH/fix" amd64
fix=$(digest_of "$SCRATCH/fix")
tar -C "$SCRATCH/fix" -cf "$SCRATCH/fix.tar" .
ctr images import --all-platforms --digests --base-name imported "$SCRATCH/fix.tar" >/dev/null
ctr images push --user "$LOGIN:$LOGIN_SECRET" "$here:again" "imported@$fix" >/dev/null
cmp <(raw "$repository" again) "$SCRATCH/fix/blobs/sha256/${fix#sha256:}"
"$CLUSTER_CLI" block remove "$digest" --yes --endpoint "$PEER" >/dev/null
did "push of a fix to a blocked tag"

anonymous() { forget && ctr images pull --all-platforms --snapshotter native "$1/$repository:both"; }
without_login "$repository" anonymous
