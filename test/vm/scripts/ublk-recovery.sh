# Tests that a recovery takes at most 5 s although the data process held every tag of the queue, and that
# a device survives kills during its recovery. Run it with --paced, so that the times do not depend on the host.
. "$SHOAL_ROOT/test/vm/scripts/shoal-lib.sh"

bring_up

step "a kill while all 128 tags of a queue wait for the volume's limit"
attach p1 slow ublk false 1
fio --eta=never --name=full --filename="$device" --ioengine=libaio --direct=1 --bs=4k --iodepth=128 \
  --rw=randwrite --size=800k --verify=crc32c --do_verify=0 --verify_state_save=0 --output=/run/full.log &
writer=$!
is_full() { [ "$(awk '{ print $2 }' "/sys/block/$(basename "$device")/inflight")" = 128 ]; }
until_true $hang_guard is_full || die "the queue does not fill"
# The process must have fetched the requests, and none may have completed since.
sleep 0.05
killed=$(ticks)
kill_peer p1
start p1
until_true $hang_guard shows p1 '"state":"active"' || die "not active: $(call p1 device.list '{}')"
took=$(($(ticks) - killed))
echo "the recovery took $took hundredths of a second"
[ $took -le 500 ] || die "the recovery took longer than 5 s"
wait $writer || die "a write failed: $(cat /run/full.log)"
fio --eta=never --name=full --filename="$device" --direct=1 --bs=4k --rw=randwrite --size=800k \
  --verify=crc32c --verify_only=1 --verify_state_save=0 --output=/run/full.log || die "$(cat /run/full.log)"
until_true 20 detach p1 slow || die "detach: $(cat /run/call.err)"

step "a write waits through kills at different moments of the recovery"
attach p1 vol
mkfs.ext4 -q -F -E nodiscard "$device"
mount "$device" /mnt/v
dd if=/dev/urandom of=/run/data bs=1M count=1 status=none
server=/dev/ublkc${device#/dev/ublkb}
has_opened() { ls -l "/proc/$(pid_of p1)/fd" | grep -q "$server\$"; }
for delay in 0 0.01 0.03 0.1; do
  kill_peer p1
  dd if=/run/data of=/mnt/v/copy bs=1M oflag=direct conv=fsync status=none &
  writer=$!
  start p1
  until has_opened; do :; done
  sleep $delay
  kill_peer p1
  start p1
  wait $writer || die "the write failed across a kill after $delay s"
  dd if=/mnt/v/copy bs=1M iflag=direct status=none | cmp - /run/data || die "wrong data after $delay s"
  rm /mnt/v/copy
done
umount /mnt/v
e2fsck -fn "$device" >/run/fsck.log || die "$(cat /run/fsck.log)"
no_io_errors
step "done"
