# shellcheck shell=bash
# Moves between packages with apt and without standard input, so that any question fails the command.
. tests/packaging/lib.sh

root=$SCRATCH/root
config=$root/etc/longshore/node.toml
make_debian_root "$root"

# The packaging of the last commit whose node.toml was a conffile, around the programs of this release.
old=8f3784d4
dpkg-deb --raw-extract "$root/current.deb" "$SCRATCH/old"
rm -r "$SCRATCH"/old/{usr/share/longshore,DEBIAN/md5sums}
for name in conffiles postinst postrm prerm; do git show "$old:config/debian/$name" >"$SCRATCH/old/DEBIAN/$name"; done
git show "$old:config/systemd/node.toml" | install -D -m 644 /dev/stdin "$SCRATCH/old/etc/longshore/node.toml"
sed -i '/^Version:/s/$/~old/' "$SCRATCH/old/DEBIAN/control"
dpkg-deb -Znone --build "$SCRATCH/old" "$root/old.deb"

run_apt() { inside "$root" apt-get --yes -o Dpkg::Options::=--force-unsafe-io "$@"; }
switch_to() { run_apt install --allow-downgrades "/$1.deb"; }

purge() {
  install -D -m 600 /dev/null "$root/etc/longshore/tls/registry.key"
  touch "$root"/etc/longshore/{bucket-credentials,node.env,.hidden}
  run_apt purge longshore
  [ ! -e "$root/etc/longshore" ]
}

for first in old current; do
  switch_to "$first"
  echo '# edited' >>"$config"
  cp "$config" "$SCRATCH/edited"
  for package in next current old next; do
    switch_to "$package"
    cmp "$config" "$SCRATCH/edited"
  done
  run_apt remove longshore
  switch_to current
  cmp "$config" "$SCRATCH/edited"
  purge
  passed "from the $first package, an edited file survives upgrades, downgrades and removal, until a purge"

  switch_to "$first"
  [ "$first" = current ] || switch_to current
  cmp "$config" config/systemd/node.toml
  switch_to next
  grep -x '# next release' "$config"
  purge
  passed "from the $first package, an unedited file follows the release"

  switch_to "$first"
  rm "$config"
  switch_to next
  [ ! -e "$config" ]
  purge
  passed "from the $first package, a deleted file stays deleted"
done

install -D "$SCRATCH/edited" "$config"
switch_to current
cmp "$config" "$SCRATCH/edited"
passed "a first installation keeps a file that is already there"
