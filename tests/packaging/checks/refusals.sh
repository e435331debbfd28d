# shellcheck shell=bash
# What .ci/release refuses, and what it decides before it compiles. Its steps are replaced by ones that record their input.
. tests/packaging/lib.sh

# is_refused REASON C_SOURCE [GCC_OPTION...]
is_refused() {
  gcc -x c -o "$SCRATCH/program" - "${@:3}" <<<"$2"
  fails .ci/release-check-linking "$SCRATCH/program" 2>"$SCRATCH/errors"
  grep -E "$1" "$SCRATCH/errors"
}
is_refused 'GLIBC_2.30, for: gettid' 'int gettid(void); int main(void) { return gettid(); }'
is_refused 'GLIBC_PRIVATE, for: __libc_fatal' 'void __libc_fatal(char *); int main(void) { __libc_fatal(""); }'
is_refused 'needs libresolv' 'int main(void) {}' -Wl,--no-as-needed -lresolv
is_refused 'search path' 'int main(void) {}' -Wl,-rpath,/opt
is_refused 'does not link glibc dynamically' 'int main(void) {}' -static
passed "a newer or private symbol, another library, a search path and static glibc are refused"

mkdir "$SCRATCH/programs" "$SCRATCH/out"
for name in longshore-node cluster-cli docker-credential-longshore; do cp "$SCRATCH/program" "$SCRATCH/programs/$name"; done
SOURCE_COMMIT=0 SOURCE_DATE_EPOCH=0 fails .ci/release-assemble "$SCRATCH/programs" "$SCRATCH/out" 2>"$SCRATCH/errors"
grep 'does not link glibc dynamically' "$SCRATCH/errors"
passed "such a program is not packaged"

install -D -t "$SCRATCH/clone/.ci" .ci/release
cd "$SCRATCH/clone"
ln -s /bin/true .ci/install-packages
install /dev/stdin .ci/release-compile <<'END'
#!/bin/sh
echo "$1-$2$COSIGN_PASSWORD"
END
install /dev/stdin .ci/release-sign <<'END'
#!/bin/sh
echo "$1" >"$2/key"
END
install /dev/stdin .ci/release-assemble <<'END'
#!/bin/sh
echo "$SOURCE_COMMIT" >"$3/commit"
echo "$1 $2" >"$3/programs"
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

[ "$(cat '../clean out/programs')" = 'amd64-dist arm64-dist' ]
[ ! -e '../clean out/key' ]
passed "by default, both architectures are optimised, and nothing is signed"

for arguments in '' --key 'one two' '--unoptimised riscv64 out' 'out --other'; do
  # shellcheck disable=SC2086 # several words
  .ci/release $arguments && status=0 || status=$?
  [ "$status" -eq 64 ]
done
passed "wrong arguments are refused"

export PATH=$TOOLS/cosign/bin:$PATH COSIGN_PASSWORD=$PASSWORD HOME=$SCRATCH
(cd .. && cosign generate-key-pair && clone/.ci/release --key cosign.key --unoptimised arm64 signed)
[ "$(cat ../signed/key)" = "$SCRATCH/cosign.key" ]
[ "$(cat ../signed/programs)" = 'amd64-dist arm64-dev' ]
passed "the options reach their steps, and the compiler does not get the key's password"

COSIGN_PASSWORD=wrong fails .ci/release --key ../cosign.key ../wrong
[ ! -e ../wrong ]
passed "a wrong password is refused before the build"

touch config/untracked
.ci/release added
[ "$(cat added/commit)" = "$commit-dirty" ]
passed "an untracked source file marks the release dirty"

rm config/untracked
echo change >config/tracked
.ci/release changed
[ "$(cat changed/commit)" = "$commit-dirty" ]
passed "an uncommitted change marks the release dirty"
