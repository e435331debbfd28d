# shellcheck shell=bash
# What .ci/release decides before it compiles. Its two steps are replaced by one that records the commit.
. tests/packaging/lib.sh

install -D -t "$SCRATCH/clone/.ci" .ci/release
cd "$SCRATCH/clone"
for step in install-packages release-compile; do ln -s /bin/true ".ci/$step"; done
install /dev/stdin .ci/release-assemble <<'END'
#!/bin/sh
echo "$SOURCE_COMMIT" >"$2/commit"
END
mkdir config
touch config/tracked
git init --quiet
git add .
git -c user.name=test -c user.email=test@example.com commit --quiet --message test
commit=$(git rev-parse HEAD)

install -D /dev/null occupied/.hidden
fails .ci/release occupied
[ "$(ls -A occupied)" = .hidden ]
passed "a directory that is not empty is refused"

(cd .. && SOURCE_COMMIT=other clone/.ci/release 'clean out')
[ "$(cat '../clean out/commit')" = "$commit" ]
passed "a clean checkout is released under its commit"

touch config/untracked
.ci/release added
[ "$(cat added/commit)" = "$commit-dirty" ]
passed "an untracked source file marks the release dirty"

rm config/untracked
echo change >config/tracked
.ci/release changed
[ "$(cat changed/commit)" = "$commit-dirty" ]
passed "an uncommitted change marks the release dirty"
