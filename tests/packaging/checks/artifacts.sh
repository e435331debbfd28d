# shellcheck shell=bash
# The files of the release, without starting a node.
. tests/packaging/lib.sh

(cd "$OUT" && sha256sum --check --quiet SHA256SUMS)
diff <(cut -c 67- "$OUT/SHA256SUMS" | sort) <(find "$OUT" -type f ! -name SHA256SUMS -printf '%P\n' | sort)
passed "the checksums cover every file"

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
dpkg-deb --fsys-tarfile "$OUT"/*.deb | tar -xO ./usr/share/doc/longshore/LICENSE-APACHE-2.0 | cmp - "$licence"
tar -xzOf "$OUT"/*.tgz longshore/LICENSE-APACHE-2.0 | cmp - "$licence"
passed "the tarball, the package and the chart have the full licence text"

"$TOOLS/helm/bin/helm" template "$OUT"/*.tgz --set region=paris | grep "image: .*:$(release_version)"
passed "the packaged chart deploys this version"

commit=$(release_commit)
for name in longshore-node cluster-cli docker-credential-longshore; do
  program=$SCRATCH/bin/$name
  "$program" --version | grep -F "$(release_version)" | grep -F "${commit:0:12}"
  passed "$name names its version and commit"

  dpkg-deb --fsys-tarfile "$OUT"/*.deb | tar -xO "./usr/bin/$name" | cmp - "$program"
  grep -qF "$(sha256sum <"$program" | cut -d ' ' -f 1)" "$OUT"/*.cdx.json
  passed "the package and the SBOM have the same $name as the tarball"

  zgrep '^\.TH' "$SCRATCH/share/man/man1/$name.1.gz"
  passed "$name has a man page"

  bash -s "$name" <<'END' | grep -x zsh
. "$SCRATCH/share/bash-completion/completions/$1"
COMP_WORDS=("$1" completions z) COMP_CWORD=2
"$(complete -p "$1" | grep -oP -- '-F \K\S+')" "$1" z completions
echo "${COMPREPLY[*]}"
END
  passed "bash completes the arguments of a subcommand of $name"

  readelf --program-headers --dynamic "$program" | fails grep -E 'INTERP|NEEDED'
  passed "$name is static"

  fails grep -aoF -e "$PWD/node" -e "${CARGO_HOME:-$HOME/.cargo}/" -e "$(rustc --print sysroot)" "$program"
  passed "$name contains no path of the build machine"

  grep -aoP '/crates/\K[\w-]+-\d+\.\d+\.[\w.+-]+(?=/src/)' "$program" | sort -u | fails grep -vxFf "$SCRATCH/listed"
  passed "the SBOM lists every crate that the panic messages of $name mention"
done

lintian --allow-root --fail-on error "$OUT"/*.deb
passed "lintian finds no error"
