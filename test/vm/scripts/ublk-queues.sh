# Tests what the kernel sees of a ublk device: its queue limits, its last sectors, its block size, its
# queues and its read-only mode. One I/O thread, and thus one ring, serves all devices.
. "$SHOAL_ROOT/test/vm/scripts/shoal-lib.sh"

io_threads=1
bring_up

step "the queue limits"
attach p1 vol ublk false 2
queue=/sys/block/$(basename "$device")/queue
for limit in logical_block_size:512 physical_block_size:4096 minimum_io_size:4096 \
  optimal_io_size:131072 discard_granularity:4096 discard_max_bytes:134217728 \
  write_zeroes_max_bytes:134217728 'write_cache:write through' fua:0 max_hw_sectors_kb:1024; do
  [ "$(cat "$queue/${limit%%:*}")" = "${limit#*:}" ] ||
    die "${limit%%:*} is $(cat "$queue/${limit%%:*}"), not ${limit#*:}"
done

step "the last sectors, and nothing beyond"
dd if=/dev/urandom of=/run/tail bs=512 count=3 status=none
dd if=/run/tail of="$device" bs=512 seek=32765 oflag=direct conv=notrunc status=none
dd if="$device" bs=512 skip=32765 iflag=direct status=none | cmp - /run/tail || die "the last sectors"
refused dd if=/run/tail of="$device" bs=512 seek=32766 oflag=direct conv=notrunc
first=$device

step "a device with 4096-byte blocks rejects smaller requests"
attach p1 large-blocks ublk false 2
[ "$(blockdev --getss "$device")" = 4096 ] || die "block size"
refused dd if=/run/tail of="$device" bs=512 count=1 oflag=direct conv=notrunc
second=$device

step "a device has at most one queue for each processor"
attach p1 other ublk false 8
[ "$(ls "/sys/block/$(basename "$device")/mq" | wc -l)" = 2 ] || die "queues"
third=$device

step "every queue of every device serves verified I/O"
jobs=
for one in $first $second $third; do
  for cpu in 0 1; do
    jobs="$jobs --name=$(basename "$one")-$cpu --filename=$one --offset=$((cpu * 8))m --cpus_allowed=$cpu"
  done
done
fio --eta=never --thread --size=512k --ioengine=io_uring --direct=1 --bs=8k --iodepth=16 \
  --rw=randwrite --verify=crc32c --verify_fatal=1 --verify_state_save=0 --output=/run/fio.log $jobs ||
  { cat /run/fio.log; die "fio"; }

step "detaching one device does not affect the others"
detach p1 large-blocks >/dev/null || die "detach: $(cat /run/call.err)"
fio_verify "$first" --size=256k
detach p1 vol >/dev/null || die "detach: $(cat /run/call.err)"
fio_verify "$third" --size=256k
no_io_errors

step "a read-only device rejects writes, even after an ioctl has marked it writable, and after a recovery"
attach p1 vol ublk true
checksum() { dd if="$device" bs=1M count=1 iflag=direct status=none | sha256sum; }
rejects_writes() {
  blockdev --setrw "$device"
  refused dd if=/dev/zero of="$device" bs=4k count=1 oflag=direct conv=notrunc
  refused blkdiscard -f "$device"
}
before=$(checksum)
rejects_writes
kill_and_restart p1 "$device"
[ "$(blockdev --getro "$device")" = 1 ] || die "writable after the recovery"
rejects_writes
[ "$(checksum)" = "$before" ] || die "the volume has changed"
step "done"
