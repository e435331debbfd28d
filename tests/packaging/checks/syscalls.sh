# shellcheck shell=bash
# Compares a node's system calls with the unit's filter. Under systemd, a refused call could go unnoticed.
. tests/packaging/lib.sh

expand_groups() {
  local name members
  for name; do
    if [[ $name == @* ]]; then
      mapfile -t members < <(systemd-analyze syscall-filter "$name" | awk 'NR > 1 && NF == 1 { print $1 }')
      expand_groups "${members[@]}"
    else
      echo "$name"
    fi
  done
}

unpack_tarball
cd "$SCRATCH"
unit=lib/systemd/system/longshore.service
declare -A allowed
while read -ra names; do
  for name in $(expand_groups "${names[@]#\~}"); do
    if [[ ${names[0]} == '~'* ]]; then unset "allowed[$name]"; else allowed[$name]=1; fi
  done
done < <(sed -n 's/^SystemCallFilter=//p' $unit)

cat >node.toml <<END
storage.data = "$SCRATCH/data"
dns.listen = "127.0.0.1:5353"
shutdown.resolvers_max = "1s"
END
# The node raises its file limit only if it is low, and changes its scheduling only at niceness 0.
ulimit -Sn 512
nice -n "$((-$(nice)))" strace -D -f -o trace longshore-node --config node.toml &
node=$!
initialise cluster-cli
cluster-cli dns set registry.example.com
push_image 5000
pull_image 5000
cluster-cli backup backup
cluster-cli verify
kill -HUP $node
eventually grep NETLINK_SOCK_DIAG trace
kill $node
wait $node
eventually grep exit_group trace

grep -oP '^\d+ +\K\w+(?=\()' trace | sort -u >used
grep -x sched_setscheduler used
fails grep -vxFf <(printf '%s\n' "${!allowed[@]}") used
passed "the filter allows all $(wc -l <used) system calls that the node made"

grep -oP ' socket\(\KAF_\w+' trace | fails grep -vxFf <(grep ^RestrictAddressFamilies= $unit | grep -oP 'AF_\w+')
passed "the unit allows every address family that the node used"
