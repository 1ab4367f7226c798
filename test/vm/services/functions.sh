# Further functions for the guests of test/vm/services (scripts/cluster-node.sh and service-node.sh).

poll_seconds=2
hang_guard=400

# Prepares the kernel as systemd would, and adds a software RDMA device.
start_fabrics() {
  modprobe -a configfs rdma_rxe
  mount -t configfs configfs /sys/kernel/config
  rdma link add rxe0 type rxe netdev eth0
}

# refused_with TEXT COMMAND...
refused_with() { text=$1; shift; refused "$@"; grep -q "$text" /run/refused.log || die "$(cat /run/refused.log)"; }

peer_pid() { cut -d ' ' -f 1 "/var/lib/shoal/run/$1.pid"; }
server_pid() { cut -d ' ' -f 1 "$(dirname "$(grep -l "\"name\":\"$1\"" /run/shoal/services/*/service.json)")/main.pid"; }
has_nfs_client() { ls /run/shoal/shares/*/volume/server-*/v4recov/node0 | grep -q .; }
has_address() { ip -4 address | grep -q "inet $1/"; }
lacks_address() { ! has_address "$1"; }
has_no_nvme_port() { [ -z "$(find /sys/kernel/config/nvmet/ports -type l)" ]; }
has_no_device() { [ "$(api devices)" = '[]' ] && [ -z "$(volume_dirs)" ]; }

# restart_with PROGRAM: does what `systemctl restart shoal` does after the installation of a package.
restart_with() {
  control=$(peer_pid control) data=$(peer_pid data)
  kill -TERM "$control"
  eventually has_exited "$control"
  eventually has_exited "$data"
  SHOAL_VM_PROGRAM=$1 poll_seconds=10
  start_daemon
  eventually api cluster
  check grep -qF "$1/native/" "/proc/$(peer_pid data)/maps"
}

# crash_server NAME: kills the server of a share, and waits until its successor has begun to start.
crash_server() {
  log=/var/lib/shoal/log/share-$1.log
  rm -f "$log.1"
  kill -KILL "-$(server_pid "$1")"
  eventually test -e "$log.1"
  eventually grep -q 'grace reload\|smbd version' "$log"
}

# in_background NAME COMMAND...: runs a load, which appends a line to /run/NAME.log for each round and
# ends once /run/NAME.stop exists.
in_background() {
  load=/run/$1; shift
  rm -f "$load".*
  : >"$load.log"
  (set +e; ("$@" "$load.stop") >>"$load.log" 2>"$load.errors"; echo $? >"$load.status") &
}
rounds() { wc -l <"/run/$1.log"; }
has_rounds() { [ -e "/run/$1.status" ] || [ "$(rounds "$1")" -ge "$2" ]; }

# continues NAME...: waits until each load has completed a round that began after this call.
continues() {
  for load in "$@"; do
    eventually has_rounds "$load" $(($(rounds "$load") + 2))
    [ ! -e "/run/$load.status" ] || die "$load has ended: $(cat "/run/$load.errors")"
  done
}

# finish NAME...: stops loads, and fails if one of them has seen an error.
finish() {
  for load in "$@"; do
    touch "/run/$load.stop"
    eventually test -s "/run/$load.status"
    [ "$(cat "/run/$load.status")" = 0 ] || die "$load has failed: $(cat "/run/$load.errors")"
  done
  report "$@"
}

# report NAME...: prints the progress of loads, and their longest waits.
report() {
  for load in "$@"; do echo "$load: $(rounds "$load") rounds; $(tail -n 1 "/run/$load.log")"; done
}

# writer locked|unlocked FILE STOP: opens FILE once, and then appends numbered records durably. Each
# round syncs first, so that a request without data also meets the new server.
writer() {
  perl -MFcntl=:flock -MIO::Handle -e '
    my ($mode, $path, $stop) = @ARGV;
    open(my $file, ">", $path) or die "open: $!";
    $mode eq "unlocked" or flock($file, LOCK_EX | LOCK_NB) or die "lock: $!";
    my $longest = 0;
    $| = 1;
    for (my $number = 1; !-e $stop; $number++) {
      my $start = time;
      $file->sync or die "first fsync: $!";
      syswrite($file, sprintf("%0999d\n", $number)) == 1000 or die "write: $!";
      $file->sync or die "fsync: $!";
      $longest = time - $start if time - $start > $longest;
      print "the longest wait was $longest s\n";
      sleep 2;
    }
    close($file) or die "close: $!"' "$@"
}

# has_records FILE NAME: FILE must hold exactly the records that the load NAME has written.
has_records() { seq -f %0999.0f "$(rounds "$2")" | cmp - "$1"; }

# block_writer DEVICE STOP: repeats random writes with verification, in a new order in each round.
# fio detects a lost write by the sequence number in the block. It does not use io_uring, for which the
# host's kernel can fail a request with EAGAIN while it adds a path (docs/operating/iscsi-nvme.md).
block_writer() {
  seed=0 longest=0
  until [ -e "$2" ]; do
    seed=$((seed + 1))
    fio_verify "$1" --size=512k --iodepth=8 --rate_iops=25 --randseed=$seed --verify_backlog=32 \
      --ioengine=libaio --write_lat_log=/run/fio >&2
    longest=$(awk -F , -v s=$longest '$2 > s * 1e9 { s = int($2 / 1e9) } END { print s }' /run/fio_lat.1.log)
    echo "the longest wait was $longest s"
  done
}

# await_write DEVICE: returns right after a write, which fio has yet to verify.
await_write() {
  writes() { read -r _ _ _ _ count _ <"/sys/block/${1##*/}/stat"; }
  has_written() { writes "$1"; [ "$count" != "$before" ]; }
  writes "$1"
  before=$count poll_seconds=0.1
  eventually has_written "$1"
}

# nvme_disk UUID: prints the multipath device of a namespace.
nvme_disk() { echo "/dev/$(basename "$(dirname "$(grep -l "$1" /sys/block/nvme*/uuid | grep -v 'c[0-9]*n')")")"; }
has_nvme_disk() { grep -q "$1" /sys/block/nvme*/uuid && [ -b "$(nvme_disk "$1")" ]; }
has_live_paths() { [ "$(cat /sys/class/nvme/*/state | grep -c live)" = "$1" ]; }
has_size_over_mib() { [ "$(df -m --output=size "$1" | tail -n 1)" -gt "$2" ]; }

has_no_service() {
  [ -z "$(find /run/shoal/services /run/shoal/shares /sys/kernel/config/nvmet/subsystems \
    /sys/kernel/config/nvmet/ports -mindepth 1)" ] && ! pidof ganesha.nfsd && ! ip address | grep shoal-share
}

volume_dirs() { awk '/^\/dev\/(ublkb|nbd)/ { print $2 }' /proc/mounts; }

# Begins a durable write to each mounted volume of a peer that is about to be fenced. The writers belong to no
# service, so only the fence can stop them.
write_stale_files() {
  check test -n "$(volume_dirs)"
  for dir in $(volume_dirs); do
    (dd if=/etc/passwd of="$dir/stale" conv=fsync status=none && touch /run/stale-acknowledged) &
  done
}
stale_writes_have_failed() { ! pidof dd && [ ! -e /run/stale-acknowledged ]; }
has_no_stale_file() { for dir in $(volume_dirs); do refused test -e "$dir/stale"; done; }
