# shellcheck shell=bash
# The manual's site in the release, and the check of its links.
. tests/packaging/lib.sh

site=$SCRATCH/site
mkdir "$site"
tar -xzf "$OUT"/*-manual.tar.gz -C "$site" --strip-components=1
.ci/check-site "$site"
passed "every link and anchor of the site resolves"

git ls-files 'docs/*.md' ':!docs/README.md' | sed 's|^docs/||; s|\.md$|.html|' | while read -r page; do
  grep -qF "href=\"$page\"" "$site/toc.html"
  grep -qF "\"$page#" "$site"/searchindex*.js
done
passed "the sidebar and the search have every page of the manual"

cmp "$site/source/config/haproxy/haproxy.cfg" config/haproxy/haproxy.cfg
passed "the site has the configuration files that it links to"

for link in missing.html index.html#missing ../site.html; do
  echo "<a href=\"$link\">" | tee "$SCRATCH/site.html" >"$site/broken.html"
  fails .ci/check-site "$site" >"$SCRATCH/errors"
  grep -F "broken.html: $link: no such" "$SCRATCH/errors"
done
passed "a missing page, a missing anchor and a link that leaves the site are reported"
