# Functions for the guest scripts that run real data processes. The cluster is created on the host
# and passed in $SHOAL_VM_CLUSTER, a directory that contains peers.tar. No control process runs,
# because Node would take half a minute to start under emulation.
. "$SHOAL_ROOT/test/vm/scripts/common.sh"

data_program=$SHOAL_ROOT/native/shoal-data
# The client for the control socket.
peer_program=$SHOAL_VM_PEER
cluster=$SHOAL_VM_CLUSTER
peers=
# Emulation is slow, so a long lease prevents false failure detection.
lease_ms=10000
# A script may set these fields of the data configuration before it starts the peers.
io_threads= lanes= poll_us=

show_failure() { show_peers; }
show_peers() {
  set +e
  cat /run/call.err
  for peer in $peers; do
    echo "-- $peer at $(date +%T), CPU: $(cpu_of "$peer")"
    grep -v 'must start over' "$cluster/$peer.log" | tail -n 30
    timeout 20 "$peer_program" call "$cluster/$peer/run/data.sock" device.list '{}'
  done
  dmesg | tail -n 20
  show_blocked
}

# Prints the kernel stacks of the tasks in uninterruptible sleep, and the requests that ublk has started.
show_blocked() {
  for status in $(grep -ls '^State:.D' /proc/[0-9]*/task/*/status); do
    cat "${status%/*}/comm" "${status%/*}/stack"
  done
  mountpoint -q /sys/kernel/debug || mount -t debugfs none /sys/kernel/debug
  grep -s . /sys/kernel/debug/block/ublkb*/hctx*/busy
}

# Unpacks the cluster into a tmpfs at its original path, since its state contains absolute paths.
unpack_cluster() {
  mkdir -p "$cluster.made"
  mount --bind "$cluster" "$cluster.made"
  mount -t tmpfs -o size=80% tmpfs "$cluster"
  tar -xSf "$cluster.made/peers.tar" -C "$cluster"
  configure lease_ms "$lease_ms"
  configure io_threads "$io_threads"
  configure lanes "$lanes"
  configure poll_us "$poll_us"
}

# configure FIELD NUMBER: changes the data configuration of all peers, unless NUMBER is empty.
configure() { [ -z "$2" ] || sed -i "s/\"$1\": [0-9]*/\"$1\": $2/" "$cluster"/p?/run/data.json; }

# Unpacks the cluster and starts all its peers.
bring_up() {
  modprobe ublk_drv
  unpack_cluster
  peers=$(cd "$cluster" && echo p?)
  for peer in $peers; do start "$peer"; done
  keep_joined </dev/null >/run/joined.log 2>&1 &
}

# start PEER: starts the data process in the background and waits for its socket. Do not call this
# function in a pipeline.
start() {
  rm -f "$cluster/$1/run/data.sock"
  "$data_program" "$cluster/$1/run/data.json" </dev/null >>"$cluster/$1.log" 2>&1 &
  eval "pid_$1=$!"
  until_true $hang_guard test -S "$cluster/$1/run/data.sock" || die "$1 did not start"
}

pid_of() { eval "echo \$pid_$1"; }

kill_peer() { kill -9 "$(pid_of "$1")"; wait "$(pid_of "$1")" 2>/dev/null || true; }

# kill_and_restart PEER DEVICE: kills and restarts the data process. Appends the time from the kill
# to the device's first reply to /run/returns, in hundredths of a second.
kill_and_restart() {
  kill_peer "$1"
  killed=$(ticks)
  start "$1"
  probe_read "$2" || die "$2 is not served again"
  echo $(($(ticks) - killed)) >>/run/returns
}

# killed_under_load TIMES PEER DEVICE COMMAND...: kills and restarts the data process repeatedly.
# COMMAND runs before each kill and checks that the load is still running.
killed_under_load() {
  times=$1 victim=$2 victims_device=$3; shift 3
  rm -f /run/returns
  for round in $(seq "$times"); do
    sleep 2
    "$@"
    kill_and_restart "$victim" "$victims_device"
    until_true 180 shows "$victim" '"state":"active"' ||
      die "not active again: $(call "$victim" device.list '{}')"
  done
}
print_recovery_times() { echo "from kill -9 to the first reply, hundredths of a second: $(spread /run/returns)"; }

# Reads from the device, bypassing the page cache. A blocked read cannot be killed, unlike a shell that
# waits for it.
probe_read() { timeout 240 sh -c "dd if='$1' of=/dev/null bs=4k count=1 iflag=direct status=none & wait \$!"; }

# call PEER METHOD JSON: sends one control protocol request.
call() { "$peer_program" call "$cluster/$1/run/data.sock" "$2" "$3" 2>/run/call.err; }

# Stands in for the control process by rejoining members that are out of sync. It cannot tell which
# peers are down, so a script suspends it by creating /run/no-joins.
keep_joined() {
  while sleep 5; do
    [ ! -e /run/no-joins ] || continue
    for peer in $peers; do
      "$peer_program" join "$cluster/$peer/run/data.sock" && break
    done
  done
}

# attach PEER VOLUME [VIA [READ-ONLY [QUEUES [TAKEOVER]]]]: sets $device.
attach() {
  request="{\"volume\":\"$2\",\"via\":\"${3:-ublk}\",\"read_only\":${4:-false}"
  request="$request,\"queues\":${5:-0},\"takeover\":${6:-false}}"
  call "$1" volume.attach "$request" >/run/attached || die "attach of $2 on $1: $(cat /run/call.err)"
  device=$(sed 's/.*"device":"\([^"]*\)".*/\1/' /run/attached)
  until_true $hang_guard test -b "$device" || die "no device $device"
}

detach() {
  call "$1" volume.detach "{\"volume\":\"$2\",\"force\":${3:-false}}"
}

shows() { call "$1" device.list '{}' | grep -q "$2"; }

# Prints the distinct sizes of the in-sync sets. A lone "3" means that all PGs are fully in sync.
in_sync_counts() {
  call p1 state.get '{}' | grep -o '"in_sync":\[[^]]*\]' | awk -F, '{ n[NF]++ } END { for (c in n) print c }'
}
all_in_sync() { [ "$(in_sync_counts)" = 3 ]; }

# Prints the user and system CPU time of a peer's data process, in hundredths of a second.
cpu_of() { awk '{ print $14, $15 }' "/proc/$(pid_of "$1")/stat"; }

# Prints the number of allocated bytes in a volume, as `shoal volume show` reports it.
written() { call "$1" volume.usage "{\"volume\":\"$2\"}" | tr -dc '0-9:,' | sed 's/.*://'; }

# Prints the total number of free bytes in all stores.
free_in_stores() {
  for peer in $peers; do call "$peer" disk.list '{}'; done |
    grep -o '"free_bytes":[0-9]*' | awk -F: '{ sum += $2 } END { printf "%d\n", sum }'
}
