# Refuses the upgrade of a peer below cluster level 3, which the new version could not start
# (docs/internals/formats.md), and of a running peer below level 5, whose backups and schedules would stop for
# the whole rolling upgrade. It also refuses a downgrade below the level of the cluster. The Debian and the
# RPM package run this before they unpack anything, so the installed version continues.

# Prints the level of each cluster state that the peer has saved. The version of a state is 26 plus its level.
saved_levels() {
  for file in "$1/meta/known" "$1/meta/state"; do
    offset=$(LC_ALL=C grep -abo SHST "$file" 2>/dev/null | sed -n '1s/:.*//p')
    [ -z "$offset" ] || echo $(($(od -An -tu1 -j $((offset + 4)) -N1 "$file") - 26))
  done
}

# A running voter may not have saved the newest level yet.
running_level() {
  timeout 10 shoal cluster show --json --server "$1/run/shoal.sock" 2>/dev/null |
    sed -n 's/.*"level": *\([0-9][0-9]*\).*/\1/p'
}

dir=${SHOAL_DIR:-/var/lib/shoal}
running=$(running_level "$dir")
level=$( (saved_levels "$dir" && echo "$running") | sort -n | tail -n 1)
if [ "${level:-3}" -lt 3 ]; then
  echo "error: the peer in $dir is at cluster level $level, and this version of Shoal needs at least level 3" >&2
  echo "next:  run Shoal 1.2 (commit 4446dfd7) on every peer, run 'shoal cluster upgrade' there, and then" >&2
  echo "       install this package; if the peer has left its cluster, delete $dir instead" >&2
  exit 1
fi
newest=6
if [ "${level:-3}" -gt "$newest" ]; then
  echo "error: the peer in $dir is at cluster level $level, and this version of Shoal supports at most level $newest" >&2
  echo "next:  keep the installed release; if the peer has left its cluster, delete $dir" >&2
  exit 1
fi
if [ "${running:-5}" -lt 5 ]; then
  echo "error: the peer in $dir is running at cluster level $running, which this version cannot upgrade in service" >&2
  echo "next:  reach level 5 with the earlier releases first, as their guides to upgrading describe;" >&2
  echo "       or stop every peer, and then install this package" >&2
  exit 1
fi
