# Tests edge cases of one device: non-exclusive openers, zeroed ranges, deleting an export of the
# same volume, partitions, and a data process that is killed while it starts the device.
. "$SHOAL_ROOT/test/vm/scripts/shoal-lib.sh"
modprobe nbd

step "detach is refused while a process has the device open, and the device keeps working"
bring_up
attach p1 vol
sleep 999 <"$device" &
holder=$!
refused detach p1 vol
grep -q "sleep (process $holder)" /run/call.err || die "the error does not name the process: $(cat /run/call.err)"
probe_read "$device" || die "a refused detach took the device away"
shows p1 '"state":"active"' || die "not active any more: $(call p1 device.list '{}')"
kill $holder

step "zeroing a range allocates no space, as when mkfs clears a journal"
before=$(written p1 vol)
fallocate -z -o 67108864 -l 4194304 "$device"
[ "$(written p1 vol)" -le "$before" ] || die "$before, then $(written p1 vol)"

step "the kernel's nbd client outlives an export of its volume"
detach p1 vol >/dev/null || die "detach: $(cat /run/call.err)"
attach p1 vol nbd
call p1 export.create '{"volume":"vol","kind":"nbd","socket":null,"takeover":false}' >/run/export ||
  die "export: $(cat /run/call.err)"
export_id=$(tr -dc '0-9:,' </run/export | sed 's/^:\([0-9]*\).*/\1/')
call p1 export.delete "{\"export_id\":$export_id,\"force\":false}" >/dev/null ||
  die "end of the export: $(cat /run/call.err)"
probe_read "$device" || die "the device ended with the export"
sleep 999 <"$device" &
holder=$!
refused detach p1 vol
grep -q "sleep (process $holder)" /run/call.err || die "the error does not name the process: $(cat /run/call.err)"
kill $holder
detach p1 vol >/dev/null || die "detach: $(cat /run/call.err)"

step "partitions are available as soon as the attach returns"
attach p1 vol
# Write the first entry of an MBR partition table: 8192 sectors, starting at sector 2048.
printf '\000\000\000\000\203\000\000\000\000\010\000\000\000\040\000\000' |
  dd of="$device" bs=1 seek=446 conv=notrunc status=none
printf '\125\252' | dd of="$device" bs=1 seek=510 conv=notrunc status=none
sync "$device"
detach p1 vol >/dev/null || die "detach: $(cat /run/call.err)"
attach p1 vol
[ "$(blockdev --getsize64 "${device}p1")" = 4194304 ] || die "no partition: $(ls /dev/ublk*)"

for round in 1 2 3; do
  step "kill -9 as soon as the device appears, while it is already being read: $round"
  until_true 20 detach p1 vol || die "detach: $(cat /run/call.err)"
  call p1 volume.attach '{"volume":"vol","via":"ublk","read_only":false,"queues":0,"takeover":false}' \
    >/run/attached &
  while [ ! -e "$device" ]; do :; done
  kill -STOP "$(pid_of p1)"
  sleep 0.5
  kill_peer p1
  start p1
  probe_read "$device" || die "$device is not served again"
  until_true 180 shows p1 '"state":"active"' || die "not active: $(call p1 device.list '{}')"
done
until_true 20 detach p1 vol || die "detach: $(cat /run/call.err)"
no_io_errors
step "done"
