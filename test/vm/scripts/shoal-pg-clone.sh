# Takes a group snapshot of PostgreSQL's data and WAL volumes under pgbench. A server that starts from
# clones of the two snapshots must recover, and every table and index must be consistent.
. "$SHOAL_ROOT/test/vm/scripts/shoal-lib.sh"
bin=$(ls -d /usr/lib/postgresql/*/bin | sort -V | tail -n 1)
data=/mnt/v/data

pg() { tool=$1; shift; runuser -u postgres -- env PGHOST=/run/pg "$bin/$tool" "$@"; }
show_failure() { tail -n 30 /run/pg/log; show_peers; }
start_server() {
  pg pg_ctl -D $data -l /run/pg/log -w -t 300 start >/run/start.log || die "start: $(cat /run/start.log)"
}
committed() { pg psql -At -c 'select count(*) from pgbench_history'; }
has_committed() { [ "$(committed)" -ge "$1" ]; }

# propose TYPE FIELDS: commits a cluster command, as the control process would.
propose() {
  id=$(tr -d - </proc/sys/kernel/random/uuid)
  call p1 propose "{\"proposal_id\":\"$id\",\"command\":{\"type\":\"$1\",$2}}" >/run/proposed || true
  grep -q '"applied"' /run/proposed || die "$1: $(cat /run/proposed)"
}
is_settled() { call p1 state.get '{}' >/run/state && grep -q '"snapshot_groups":\[\]' /run/state; }

step "a database cluster on two volumes"
bring_up
attach p1 vol
mkfs.ext4 -q -F -b 4096 -E nodiscard "$device"
mount "$device" /mnt/v
propose create_volume '"name":"wal","size_bytes":100663296,"block_size":512,"policy":1,"labels":{}'
attach p1 wal
mkfs.ext4 -q -F -b 4096 -E nodiscard "$device"
mkdir -p /mnt/w
mount "$device" /mnt/w
mkdir -p /run/pg $data /mnt/w/wal
chown postgres /run/pg $data /mnt/w/wal
cd /run/pg
pg initdb -D $data -X /mnt/w/wal --no-sync --data-checksums --wal-segsize=1 --auth=trust --locale=C \
  >/run/initdb.log 2>&1 || die "initdb: $(cat /run/initdb.log)"
cat >>$data/postgresql.conf <<CONF
unix_socket_directories = '/run/pg'
listen_addresses = ''
shared_buffers = 1MB
min_wal_size = 8MB
max_wal_size = 16MB
jit = off
CONF
sync
start_server
pg pgbench -i -q -s 1 >/run/init.log 2>&1 || die "pgbench -i: $(cat /run/init.log)"

step "a group snapshot under pgbench"
pg pgbench -n -c 4 -T 3600 >/run/bench.log 2>&1 &
until_true 300 has_committed 100 || die "pgbench: $(cat /run/bench.log)"
before=$(committed)
# A slow guest can exceed the time for which a group may hold its writes, which aborts it.
for attempt in $(seq 10); do
  propose begin_snapshots '"snapshots":[{"volume":1,"name":"s"},{"volume":2,"name":"s"}],
    "keep_ms":null,"lock_ms":null,"schedule_ms":null'
  group=$(sed 's/.*"group":\([0-9]*\).*/\1/' /run/proposed)
  until_true $hang_guard is_settled || die "the snapshots are still pending"
  if grep -q '"sealed"' /run/state; then break; fi
done
after=$(committed)
until_true 300 has_committed $((after + 50)) || die "pgbench: $(cat /run/bench.log)"
pg pg_ctl -D $data -m immediate -w stop >/dev/null || die "stop"
until_true $hang_guard umount /mnt/v && until_true $hang_guard umount /mnt/w || die "umount"

step "the snapshot is a read-only device"
propose open_snapshot "\"volume\":1,\"snapshot\":$group,\"peer\":1"
attach p1 vol@s ublk true
[ "$(blockdev --getro "$device")" = 1 ] || die "$device is writable"
mount -o ro,norecovery "$device" /mnt/v
[ -s $data/PG_VERSION ] || die "the snapshot lacks the database"
umount /mnt/v
until_true $hang_guard detach p1 vol@s || die "detach"

step "recovery from the clones"
propose clone_snapshot "\"volume\":1,\"snapshot\":$group,\"names\":[\"vol2\"],\"policy\":null,\"labels\":{}"
propose clone_snapshot "\"volume\":2,\"snapshot\":$((group + 1)),\"names\":[\"wal2\"],\"policy\":null,\"labels\":{}"
attach p1 vol2
mount "$device" /mnt/v
attach p1 wal2
mount "$device" /mnt/w
rm -f $data/postmaster.pid /run/pg/log /run/pg/.s.PGSQL.*
start_server
grep -q 'redo done' /run/pg/log || die "the server did not replay its WAL"

step "pg_amcheck, and the sums"
pg pg_amcheck --install-missing --heapallindexed -d postgres >/run/amcheck.log 2>&1 ||
  die "pg_amcheck: $(cat /run/amcheck.log)"
# Each pgbench transaction adds the same delta to three tables and records it in the history.
set -- $(pg psql -At -F ' ' -c 'select (select sum(abalance) from pgbench_accounts),
  (select sum(tbalance) from pgbench_tellers), (select sum(bbalance) from pgbench_branches),
  (select sum(delta) from pgbench_history), (select count(*) from pgbench_history)')
[ "$1" = "$2" ] && [ "$1" = "$3" ] && [ "$1" = "$4" ] || die "sums differ: $*"
# Each client may have had one commit that was durable but not yet visible.
[ "$5" -ge "$before" ] && [ "$5" -le $((after + 4)) ] || die "$5 transactions, not $before to $after"
echo "the clones hold $5 transactions; $before were committed before the snapshot and $after after it"
pg pg_ctl -D $data -m immediate -w stop >/dev/null || die "stop"
no_io_errors
step "done"
