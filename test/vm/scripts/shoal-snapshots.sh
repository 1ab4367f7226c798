# Tests snapshots of mounted volumes on a complete peer. Among them is a group snapshot of
# PostgreSQL's data and WAL under pgbench: a server that starts from its clones must recover, and
# every table and index must be consistent. SHOAL_VM_PROGRAM is a directory with the packaged bin/shoal.
. "$SHOAL_ROOT/test/vm/scripts/daemon-lib.sh"
PATH=$SHOAL_VM_PROGRAM/bin:$PATH
bin=$(ls -d /usr/lib/postgresql/*/bin | sort -V | tail -n 1)
data=/mnt/data/pg

show_failure() {
  tail -n 20 /run/*.log /run/pg/log | cut -c 1-300
  show_daemon
}

pg() { tool=$1; shift; runuser -u postgres -- env PGHOST=/run/pg "$bin/$tool" "$@"; }
start_server() { check pg pg_ctl -s -D $data -l /run/pg/log -w -t $hang_guard start; }
kill_server() { check pg pg_ctl -s -D $data -m immediate -w -t $hang_guard stop; }
committed() { pg psql -At -c 'select count(*) from pgbench_history'; }
has_committed() { [ "$(committed)" -ge "$1" ]; }

step "a peer"
mkdir -p /var/lib/shoal /mnt/data /mnt/wal /run/pg
mount -t tmpfs tmpfs /var/lib/shoal
export SHOAL_PEER_NAME=p1 SHOAL_DATA_LEASE=20s SHOAL_GOSSIP_ENABLED=false
shoal daemon run </dev/null >/run/daemon.log 2>&1 &
eventually post_quietly cluster/init '{}'
check shoal disk add /var/lib/shoal/d0 --size 768MiB

step "a snapshot with --freeze has the unwritten data, and needs no journal replay"
# Before Linux 6.16, only an nbd device can grow while it is attached.
new_volume home 64 nbd
check shoal mount home /mnt/home --mkfs ext4
seq 100000 >/mnt/home/numbers
check shoal snapshot create home@clean --freeze
check timeout -s KILL $hang_guard sh -c 'echo later >/mnt/home/numbers && sync /mnt/home/numbers'
check shoal attach home@clean
snapshot=/dev/shoal/home@clean
check dumpe2fs -h $snapshot >/run/superblock
refused grep needs_recovery /run/superblock
check e2fsck -fn $snapshot

step "the snapshot's device is read-only"
check test "$(blockdev --getro $snapshot)" = 1
refused dd if=/dev/zero of=$snapshot bs=4k count=1 oflag=direct
check mount -o ro $snapshot /mnt/v
seq 100000 | check cmp - /mnt/v/numbers

step "the volume and its file system grow while they are mounted, but the snapshot does not"
check shoal volume resize home +64MiB
eventually has_mib /dev/shoal/home 128
eventually fallocate -l 80M /mnt/home/large
rm /mnt/home/large
check has_mib $snapshot 64
umount /mnt/v

step "nothing that is stored on a volume is accepted as a disk"
new_volume own 64 ublk
refused shoal disk add /dev/shoal/own
check grep 'may be Shoal volumes' /run/refused.log
addpart /dev/shoal/own 1 2048 65536
refused_as_disk "$(realpath /dev/shoal/own)p1"
refused_as_disk /mnt/home/new $((32 << 20))
check test ! -e /mnt/home/new
truncate -s 32M /mnt/home/image
modprobe loop
refused_as_disk "$(losetup --show -f /mnt/home/image)"

step "a database cluster on two volumes"
for name in data wal; do
  new_volume $name 128 ublk
  mkfs.ext4 -q -b 4096 -E nodiscard /dev/shoal/$name
  mount /dev/shoal/$name /mnt/$name
  install -d -o postgres /mnt/$name/pg
done
chown postgres /run/pg
cd /run/pg
pg initdb -D $data -X /mnt/wal/pg --no-sync --data-checksums --wal-segsize=1 --auth=trust --locale=C \
  >/run/initdb.log 2>&1 || die initdb
# The small buffer pool keeps both volumes changing.
cat >>$data/postgresql.conf <<CONF
unix_socket_directories = '/run/pg'
listen_addresses = ''
shared_buffers = 1MB
min_wal_size = 8MB
max_wal_size = 16MB
checkpoint_timeout = 30s
autovacuum = off
jit = off
CONF
sync
start_server
pg pgbench -i -q -s 1 >/run/init.log 2>&1 || die "pgbench -i"

step "a group snapshot under pgbench"
pg pgbench -n -c 4 -T 3600 >/run/bench.log 2>&1 &
eventually has_committed 200
before=$(committed)
# A slow guest can exceed the time for which a group may hold its writes, which aborts it.
attempts=0
take_group() { attempts=$((attempts + 1)); post_quietly snapshots '{"snapshots":["data@s","wal@s"]}'; }
eventually take_group
after=$(committed)
eventually has_committed $((after + 50))
kill_server
for name in data wal; do eventually umount /mnt/$name; done

step "recovery from the clones"
for name in data wal; do
  post snapshots/$name@s/clones "{\"names\":[\"$name-clone\"]}"
  attach $name-clone ublk
  check mount /dev/shoal/$name-clone /mnt/$name
done
rm -f $data/postmaster.pid /run/pg/log /run/pg/.s.PGSQL.*
start_server
check grep 'redo done' /run/pg/log

step "pg_amcheck, and the sums"
check pg pg_amcheck --install-missing --heapallindexed -d postgres
# Each pgbench transaction adds the same delta to three tables and records it in the history.
set -- $(pg psql -At -F ' ' -c 'select (select sum(abalance) from pgbench_accounts),
  (select sum(tbalance) from pgbench_tellers), (select sum(bbalance) from pgbench_branches),
  (select sum(delta) from pgbench_history), (select count(*) from pgbench_history)')
[ "$1" = "$2" ] && [ "$1" = "$3" ] && [ "$1" = "$4" ] || die "sums differ: $*"
# Each client may have had one commit that was durable but not yet visible.
[ "$5" -ge "$before" ] && [ "$5" -le $((after + 4)) ] || die "$5 transactions, not $before to $after"
echo "the clones hold $5 transactions, of $before to $after; the snapshot took $attempts attempts"
kill_server
no_io_errors
step "done"
