# Tests a volume as a ublk device of a real data process: two file systems, verified I/O,
# discard, kill -9 of the data process, and detach. shoal-ublk.sh and the other scripts cover more.
. "$SHOAL_ROOT/test/vm/scripts/shoal-lib.sh"
modprobe xfs

# Waits until the device has completed more writes, so that the next kill interrupts running I/O.
load_progresses() {
  writes_before=$(completed_writes)
  until_true $hang_guard has_more_writes || { check_load; die "the load makes no progress"; }
  check_load
}
completed_writes() { awk '{ print $5 }' "/sys/block/$(basename "$device")/stat"; }
has_more_writes() { [ "$(completed_writes)" -gt $((writes_before + 16)) ]; }

step "a device"
bring_up
attach p1 vol ublk false 2
[ "$(blockdev --getsize64 "$device")" = 402653184 ] || die "size of $device"

step "ext4: no detach while it is mounted, and I/O outlives kill -9 of the data process, twice"
mkfs.ext4 -q -F -E nodiscard "$device"
mount "$device" /mnt/v
refused detach p1 vol
load /mnt/v/file --size=1m --iodepth=8 --verify_backlog=64
killed_under_load 2 p1 "$device" load_progresses
stop_load
print_recovery_times

step "fstrim frees the space of a removed file, and the file system is consistent"
# The figure is empty if a store replies late, and it lags behind the writes.
has_baseline() { baseline=$(written p1 vol); [ "${baseline:-0}" -ge 1048576 ]; }
until_true $hang_guard has_baseline || die "written: $baseline"
dd if=/dev/urandom of=/mnt/v/big bs=1M count=8 oflag=direct status=none
has_big() { full=$(written p1 vol); [ "${full:-0}" -ge $((baseline + 8388608)) ]; }
has_freed() { now=$(written p1 vol); [ "${now:-$full}" -lt $((full - 8000000)) ]; }
until_true $hang_guard has_big || die "written: $full"
rm /mnt/v/big
sync -f /mnt/v
fstrim /mnt/v
until_true $hang_guard has_freed || die "of $full: $now after fstrim"
umount /mnt/v
e2fsck -fn "$device" >/run/fsck.log || die "$(cat /run/fsck.log)"

step "detached and attached again, xfs"
until_true $hang_guard detach p1 vol || die "detach: $(cat /run/call.err)"
[ ! -e "$device" ] || die "$device is still there"
attach p1 vol
mkfs.xfs -q -f -K "$device"
mount "$device" /mnt/v
fio_verify /mnt/v/file --size=1m --iodepth=8
umount /mnt/v
detach p1 vol >/dev/null || die "detach: $(cat /run/call.err)"
no_io_errors
step "done"
