# Tests a ublk device whose volume is divided into lanes and joined three times a second. The lanes copy
# its data on their own threads, under a verifying load, through snapshots, kills and a takeover.
# shellcheck shell=sh
export SHOAL_FORCE_LANES=changing
. "$SHOAL_ROOT/test/vm/scripts/shoal-lib.sh"
io_threads=3 lanes=4
kills=${SHOAL_VM_KILLS:-20}

has_lanes() { call "$1" counters.get '{}' | grep -q '"lanes":[2-9]'; }
wait_for_lanes() { until_true $hang_guard has_lanes "$1" || die "no lanes: $(call "$1" counters.get '{}')"; }
check_lanes_and_load() { wait_for_lanes p2; check_load; }
# The requests lie on both sides of the end of an extent.
start_load() { load "$device" --offset=3m --size=2m --bsrange=512-64k --blockalign=512 --verify_backlog=64; }

sealed() { [ "$(call p1 state.get '{}' | grep -o '"state":"sealed"' | wc -l)" = "$1" ]; }
take_snapshot() {
  id=$(printf %032x "$1")
  command="\"type\":\"begin_snapshots\",\"snapshots\":[{\"volume\":1,\"name\":\"s$1\",\"identity\":\"$id\"}]"
  command="{$command,\"keep_ms\":null,\"lock_ms\":null,\"schedule_ms\":null}"
  call p1 propose "{\"command\":$command,\"proposal_id\":\"f${id#0}\"}" >/run/proposed ||
    die "snapshot $1: $(cat /run/proposed)"
  until_true $hang_guard sealed "$1" || die "snapshot $1: $(cat /run/proposed)"
}

step "a device with two queues"
bring_up
until_true $hang_guard call p2 state.barrier '{}' || die "no leader"
attach p2 vol ublk false 2
dd if=/dev/urandom of=/run/data bs=1M count=8 status=none
start_load
wait_for_lanes p2
dd if=/run/data of="$device" bs=256k seek=64 oflag=direct status=none
has_data() { dd if="$1" bs=256k skip=64 count=32 iflag=direct status=none | cmp - /run/data || die "wrong data"; }

step "snapshots under the load"
for number in 1 2; do
  check_lanes_and_load
  take_snapshot $number
done

step "$kills kills under the load"
killed_under_load "$kills" p2 "$device" check_lanes_and_load
stop_load
no_io_errors
has_data "$device"

step "a takeover while the lanes are paused with requests in flight"
fenced=$device
fio --eta=never --name=endless --filename="$fenced" --ioengine=io_uring --direct=1 --bs=4k --iodepth=32 \
  --rw=randwrite --size=8m --time_based=1 --runtime=1h --output=/run/endless.log &
endless=$!
wait_for_lanes p2
kill -STOP "$(pid_of p2)"
attach p1 vol ublk false 2 true
dd if=/run/data of="$device" bs=256k oflag=direct status=none
kill -CONT "$(pid_of p2)"
! wait $endless || die "fio saw no error"
dd if="$device" bs=256k count=32 iflag=direct status=none | cmp - /run/data || die "a fenced lane has written"
has_data "$device"

step "the same load on the new peer, and both devices can be removed"
start_load
wait_for_lanes p1
stop_load
for peer in p1 p2; do until_true 20 detach $peer vol || die "detach: $(cat /run/call.err)"; done
until_true 20 test ! -e "$fenced" -a ! -e "$device" || die "a device is still there"
step "done"
