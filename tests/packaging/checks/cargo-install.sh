# shellcheck shell=bash
# Installs HEAD from a git URL, and runs it outside any checkout.
. tests/packaging/lib.sh

repository=$PWD
cd "$SCRATCH"
# With a target directory from an earlier run, cargo would install the programs of that run's commit.
cargo install --locked --git "file://$repository" node cluster-cli --debug --root installed --target-dir target
PATH=$SCRATCH/installed/bin:$PATH
[ "$(cd installed/bin && echo *)" = 'cluster-cli docker-credential-longshore longshore-node' ]
longshore-node --version | grep "$(git -C "$repository" rev-parse --short=12 HEAD)"
passed "cargo installs the three programs of this commit"

HOME=$SCRATCH "$repository/.ci/loopback-only" bash -s "$repository/tests/packaging/lib.sh" <<'END'
. "$1"
cluster-cli dev --open </dev/null &
eventually cluster-cli wait --for ready=tokyo --timeout 5s
digest=$(push_blob http://127.0.0.1:5001/v2/test /bin/bash)
request "http://127.0.0.1:5003/v2/test/blobs/$digest" | cmp - /bin/bash
END
passed "the installed cluster-cli dev replicates an upload"
