# Tests forced detach and fencing. Devices are detached by force under I/O, with and without a data
# process. Then another peer takes the volume over while its holder is dead, and while it is paused.
. "$SHOAL_ROOT/test/vm/scripts/shoal-lib.sh"

# endless DEVICE FILE: writes to FILE until a write fails, and waits until I/O is flowing.
endless() {
  fio --eta=never --name=endless --filename="$2" --ioengine=io_uring --direct=1 --bs=4k --iodepth=8 \
    --rw=randwrite --size=8m --time_based=1 --runtime=1h --output=/run/endless.log &
  endless=$!
  flowing=$(written_to "$1")
  until_true 120 flows "$1" || die "no I/O: $(cat /run/endless.log)"
}
# The kernel's counters of completed writes and of writes in flight.
written_to() { awk '{ print $5 }' "/sys/block/$(basename "$1")/stat"; }
in_flight() { awk '{ print $2 }' "/sys/block/$(basename "$1")/inflight"; }
flows() { [ "$(written_to "$1")" -gt $((flowing + 100)) ] && [ "$(in_flight "$1")" -gt 0 ]; }
ended_by_error() {
  until_true 300 ended || die "fio is still running: $(cat "/proc/$endless/stack") $(in_flight "$1") in flight"
  ! wait $endless || die "fio saw no error"
}
ended() { ! kill -0 $endless; }
gone() { until_true 20 test ! -e "$1" || die "$1 is still there"; }
# Creates and mounts a file system with a file that must survive.
put_file_system() {
  mkfs.ext4 -q -F -E nodiscard "$device"
  mount "$device" /mnt/v
  cp /run/data /mnt/v/before
  sync -f /mnt/v
}
# Checks that the acknowledged file is intact, whatever later I/O was interrupted.
still_there() {
  mount "$device" /mnt/v
  cmp /run/data /mnt/v/before || die "acknowledged data was lost"
  umount /mnt/v
  e2fsck -fn "$device" >/run/fsck.log || die "$(cat /run/fsck.log)"
}

# take_over PEER: takes the volume over, writes to it, and saves a copy of its contents.
take_over() {
  fenced=$device
  attach "$1" vol ublk false 0 true
  newer=$device
  [ "$newer" != "$fenced" ] || die "the same device"
  dd if=/run/data of="$newer" bs=1M seek=40 oflag=direct status=none
  dd if="$newer" of=/run/copy bs=1M iflag=direct conv=sparse status=none
}
unchanged() { dd if="$newer" bs=1M iflag=direct status=none | cmp - /run/copy || die "$1 changed the volume"; }
# fenced_on PEER: checks that the old device is listed as fenced and fails all I/O, including
# writeback of dirty pages.
fenced_on() {
  until_true 180 shows "$1" '"state":"fenced"' || die "not fenced: $(call "$1" device.list '{}')"
  refused dd if="$fenced" of=/dev/null bs=4k count=1 iflag=direct
  refused dd if=/dev/zero of="$fenced" bs=4k count=1 oflag=direct conv=notrunc
  refused blkdiscard -f "$fenced"
  sync -f /mnt/v 2>/dev/null || true
  [ -n "$(io_errors)" ] || die "writeback of the dirty pages did not fail"
  unchanged "a fenced device"
}
# detach_fenced PEER NEW_HOLDER: detaches the fenced device, then checks that a new attachment on
# PEER reads what NEW_HOLDER wrote.
detach_fenced() {
  refused call "$1" volume.attach '{"volume":"vol","via":"ublk","read_only":false,"queues":0,"takeover":true}'
  umount -l /mnt/v
  until_true 20 detach "$1" vol || detach "$1" vol true >/dev/null || die "detach: $(cat /run/call.err)"
  gone "$fenced"
  unchanged "the detach"
  detach "$2" vol >/dev/null || die "detach: $(cat /run/call.err)"
  attach "$1" vol
  dd if="$device" bs=1M iflag=direct status=none | cmp - /run/copy || die "the newer data"
  detach "$1" vol >/dev/null || die "detach: $(cat /run/call.err)"
}

step "two peers"
bring_up
dd if=/dev/urandom of=/run/data bs=1M count=2 status=none

step "a mounted, busy device refuses a detach; a forced detach fails its I/O without a hang"
attach p1 vol
put_file_system
# An open descriptor outlives the device.
exec 3<"$device"
endless "$device" /mnt/v/file
refused detach p1 vol
grep -q 'in use' /run/call.err || die "the error does not mention the use: $(cat /run/call.err)"
detach p1 vol true >/dev/null || die "detach --force: $(cat /run/call.err)"
ended_by_error "$device"
[ "$(dd bs=4k count=1 iflag=direct <&3 2>/dev/null | wc -c)" = 0 ] || die "a device that is gone was read"
exec 3<&-
umount -l /mnt/v
gone "$device"
attach p1 vol
still_there
detach p1 vol >/dev/null || die "detach: $(cat /run/call.err)"

step "a forced detach without a daemon fails the waiting I/O, and the next daemon reports it"
attach p2 vol
mount "$device" /mnt/v
endless "$device" /mnt/v/file
kill_peer p2
sleep 1
kill -0 $endless || die "a write ended with no data process"
# Imitate another daemon's stale record of a device that had this number before a reboot.
cp -r "$cluster/p2/run/devices" /run/stale && rm /run/stale/owner
! "$peer_program" detach /run/stale vol 2>/dev/null || die "another daemon's device was taken"
kill -0 $endless || die "another daemon ended its I/O"
"$peer_program" detach "$cluster/p2/run/devices" vol >/run/forced || die "forced detach"
[ "$(cat /run/forced)" = "$device" ] || die "it took $(cat /run/forced)"
ended_by_error "$device"
umount -l /mnt/v
gone "$device"
start p2
free() { ! call p2 state.get '{}' | grep -q '"attachments":\[{'; }
until_true 60 free || die "still attached: $(call p2 state.get '{}')"
! ls /dev/ublkc* 2>/dev/null || die "a device came back"

step "a peer with dirty pages dies, and another peer takes the volume over and writes"
attach p2 vol
still_there
put_file_system
dd if=/dev/urandom of=/mnt/v/dirty bs=1M count=8 status=none
kill_peer p2
reset_io_errors
take_over p1

step "the peer restarts: all its I/O fails with EIO, and none reaches the volume"
start p2
fenced_on p2

step "the device stays fenced across another restart, until it is detached"
kill_peer p2
start p2
fenced_on p2
detach_fenced p2 p1

step "a peer is paused under I/O with dirty pages, loses the volume, and resumes"
attach p2 vol
put_file_system
dd if=/dev/urandom of=/mnt/v/dirty bs=1M count=8 status=none
endless "$device" /mnt/v/file
kill -STOP "$(pid_of p2)"
reset_io_errors
take_over p1
kill -0 $endless || die "a write ended while its data process was paused"
kill -CONT "$(pid_of p2)"
ended_by_error "$fenced"
fenced_on p2
detach_fenced p2 p1
step "done"
