# Tests a device whose blocks are replicated to three peers over the guest's loopback network. It
# runs verified I/O, prints each peer's CPU time, and kills the device's data process under load.
. "$SHOAL_ROOT/test/vm/scripts/shoal-lib.sh"
kills=${SHOAL_VM_KILLS:-20}
size=${SHOAL_VM_SIZE:-8m}

step "three peers, all in sync"
bring_up
until_true 300 all_in_sync || die "replicas in sync: $(in_sync_counts)"
attach p1 vol

step "$size of verified I/O"
for peer in $peers; do echo "$peer: user and system CPU before: $(cpu_of "$peer")"; done
began=$(ticks)
fio_verify "$device" --size="$size" --iodepth=8 --verify_backlog=64
echo "it took $(($(ticks) - began)) hundredths of a second"
for peer in $peers; do echo "$peer: CPU after: $(cpu_of "$peer")"; done
grep -E 'IOPS|clat.*avg|cpu ' /run/fio.log

step "ext4 on it, and $kills times kill -9 of the data process under verified I/O"
mkfs.ext4 -q -F -E nodiscard "$device"
mount "$device" /mnt/v
dd if=/dev/urandom of=/run/data bs=1M count=1 status=none
cp /run/data /mnt/v/data
sync -f /mnt/v
load /mnt/v/file --size=2m --iodepth=8 --verify_backlog=64
killed_under_load "$kills" p1 "$device" check_load
stop_load
print_recovery_times
echo 3 >/proc/sys/vm/drop_caches
cmp /run/data /mnt/v/data || die "the data differs from what was written"
no_io_errors
umount /mnt/v
e2fsck -fn "$device" >/run/fsck.log || die "$(cat /run/fsck.log)"
until_true 300 all_in_sync || die "replicas in sync: $(in_sync_counts)"
until_true 20 detach p1 vol || die "detach: $(cat /run/call.err)"
step "done"
