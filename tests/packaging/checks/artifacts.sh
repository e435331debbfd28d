# shellcheck shell=bash
# The files of the release, without starting a node.
. tests/packaging/lib.sh

(cd "$OUT" && sha256sum --check --quiet SHA256SUMS)
diff <(cut -c 67- "$OUT/SHA256SUMS" | sort) \
  <(find "$OUT" -type f ! -name 'SHA256SUMS*' ! -name image.sig ! -name image.payload -printf '%P\n' | sort)
passed "the checksums cover every file but the signatures"

"$TOOLS/python/bin/python" - "$OUT"/*.cdx.json <<'END'
import sys
from cyclonedx.schema import SchemaVersion
from cyclonedx.validation.json import JsonStrictValidator
sys.exit(JsonStrictValidator(SchemaVersion.V1_5).validate_str(open(sys.argv[1]).read()))
END
passed "the SBOM matches the CycloneDX 1.5 schema"

jq -r '.components[] | "\(.name)-\(.version)"' "$OUT"/*.cdx.json >"$SCRATCH/listed"
fails grep -E '^(proptest|protox|serde_derive|windows-sys)-[0-9]' "$SCRATCH/listed"
passed "the SBOM omits crates for tests, builds and other systems"

unpack_tarball
jq -r '.components[].purl | select(startswith("pkg:generic/longshore/") | not)' "$OUT"/*.cdx.json |
  fails grep -vxFf "$SCRATCH/share/doc/longshore/THIRD-PARTY-NOTICES"
passed "the notices name every third-party component"

licence=/usr/share/common-licenses/Apache-2.0
cmp "$SCRATCH/share/doc/longshore/LICENSE-APACHE-2.0" "$licence"
dpkg-deb --fsys-tarfile "$OUT"/*_amd64.deb | tar -xO ./usr/share/doc/longshore/LICENSE-APACHE-2.0 | cmp - "$licence"
tar -xzOf "$OUT"/*.tgz longshore/LICENSE-APACHE-2.0 | cmp - "$licence"
passed "the tarball, the package and the chart have the full licence text"

"$TOOLS/helm/bin/helm" template "$OUT"/*.tgz --set region=paris | grep "image: .*:$(release_version)"
passed "the packaged chart deploys this version"

commit=$(release_commit)
for name in longshore-node cluster-cli docker-credential-longshore; do
  program=$SCRATCH/bin/$name
  "$program" --version | grep -F "$(release_version)" | grep -F "${commit:0:12}"
  passed "$name names its version and commit"

  zgrep '^\.TH' "$SCRATCH/share/man/man1/$name.1.gz"
  passed "$name has a man page"

  bash -s "$name" <<'END' | grep -x zsh
. "$SCRATCH/share/bash-completion/completions/$1"
COMP_WORDS=("$1" completions z) COMP_CWORD=2
"$(complete -p "$1" | grep -oP -- '-F \K\S+')" "$1" z completions
echo "${COMPREPLY[*]}"
END
  passed "bash completes the arguments of a subcommand of $name"
done

declare -A machines=([amd64]=X86-64 [arm64]=AArch64)
for architecture in amd64 arm64; do
  unpacked=$SCRATCH/$architecture
  mkdir "$unpacked"
  tar -xzf "$OUT"/*-"$architecture".tar.gz -C "$unpacked" --strip-components=1
  dpkg-deb --extract "$OUT"/*_"$architecture".deb "$unpacked/package"
  [ "$(dpkg-deb --field "$OUT"/*_"$architecture".deb Architecture)" = "$architecture" ]
  diff -r "$unpacked/bin" "$unpacked/package/usr/bin"
  diff -r "$unpacked/share" "$SCRATCH/share"
  passed "the package and the tarball for $architecture have the same programs, and the common documents"

  for name in longshore-node cluster-cli docker-credential-longshore; do
    program=$unpacked/bin/$name
    readelf --file-header "$program" | grep "Machine:.*${machines[$architecture]}"
    .ci/release-check-linking "$program"
    passed "$name for $architecture needs only glibc 2.28"

    jq -r --arg architecture "$architecture" --arg name "$name" \
      '.components[] | select(.name == $name and (.purl | endswith($architecture))) | .hashes[].content' "$OUT"/*.cdx.json |
      grep -x "$(sha256sum <"$program" | cut -d ' ' -f 1)"
    grep -aoP '/crates/\K[\w-]+-\d+\.\d+\.[\w.+-]+(?=/src/)' "$program" | sort -u | fails grep -vxFf "$SCRATCH/listed"
    passed "the SBOM has its checksum, and every crate that its panic messages mention"

    fails grep -aoF -e "$PWD/node" -e "${CARGO_HOME:-$HOME/.cargo}/" -e "$(rustc --print sysroot)" -e "/release-$architecture/" \
      "$program"
    passed "it contains no path of the build machine"
  done
done

# Red Hat 8 has pages of 64 KiB on ARM64.
readelf --wide --program-headers "$SCRATCH"/arm64/bin/* | grep LOAD | fails grep -v ' 0x10000$'
passed "the ARM64 programs are aligned for pages of 64 KiB"

lintian --allow-root --fail-on error "$OUT"/*.deb
passed "lintian finds no error"
