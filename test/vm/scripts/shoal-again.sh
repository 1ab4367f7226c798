# Tests repeated attachments: an attach request while the device's recovery is failing, a volume
# that returns to a peer which still has its fenced device, and reuse of a fenced nbd device's
# index.
. "$SHOAL_ROOT/test/vm/scripts/shoal-lib.sh"

again='{"volume":"vol","via":"ublk","read_only":false,"queues":0,"takeover":false}'

step "two peers"
bring_up
dd if=/dev/urandom of=/run/data bs=1M count=2 status=none

# attach_while_hidden FILE: kills the data process under a mounted device, and hides the device node
# FILE so that the next process cannot recover the device. An attach request must fail, and the
# device must keep waiting until FILE is back.
attach_while_hidden() {
  mount "$device" /mnt/v
  kill_peer p1
  mv "$1" /dev/hidden
  start p1
  refused call p1 volume.attach "$again"
  mv /dev/hidden "$1"
  probe_read "$device" || die "it is not served again: $(call p1 device.list '{}')"
  umount /mnt/v
  mount "$device" /mnt/v
  cmp /run/data /mnt/v/before || die "acknowledged data was lost"
  umount /mnt/v
  no_io_errors
}

refused_as_unknown() {
  ! detach p1 vol && grep -q 'may be in use: ublk device' /run/call.err
}

step "a file system"
attach p1 vol
mkfs.ext4 -q -F -E nodiscard "$device"
mount "$device" /mnt/v
cp /run/data /mnt/v/before
umount /mnt/v

step "attach is refused while the character device cannot be opened"
attach_while_hidden "$(echo "$device" | sed 's/ublkb/ublkc/')"
grep -q 'no device' /run/call.err || die "unexpected error: $(cat /run/call.err)"

step "attach is refused while the ublk control device is missing"
attach_while_hidden /dev/ublk-control

step "a mounted device whose record has an unknown version is not detached"
file=$cluster/p1/run/devices/$(echo "$device" | tr -dc 0-9)
mount "$device" /mnt/v
kill_peer p1
cp "$file" /run/known
printf '\002' | dd of="$file" bs=1 seek=8 conv=notrunc status=none
start p1
until_true 60 refused_as_unknown || die "unexpected error: $(cat /run/call.err)"
cp /run/known "$file"
probe_read "$device" || die "it is not served again: $(call p1 device.list '{}')"
cmp /run/data /mnt/v/before || die "acknowledged data was lost"
umount /mnt/v
no_io_errors

step "after a takeover and return, the old device returns EIO and the export works"
fenced=$device
attach p2 vol ublk false 0 true
dd if=/run/data of="$device" bs=1M seek=40 oflag=direct status=none
until_true 180 shows p1 '"state":"fenced"' || die "not fenced: $(call p1 device.list '{}')"
detach p2 vol >/dev/null || die "detach: $(cat /run/call.err)"
call p1 export.create '{"volume":"vol","kind":"nbd","socket":null,"takeover":false}' >/dev/null ||
  die "export: $(cat /run/call.err)"
served() { timeout 120 qemu-img convert -f raw -O raw "$nbd" /run/copy; }
nbd="nbd+unix:///vol?socket=$cluster/p1/run/nbd.sock"
served || die "the export does not serve: $(call p1 device.list '{}')"
dd if=/run/copy bs=1M skip=40 count=2 status=none | cmp - /run/data || die "not what p2 wrote"
refused dd if="$fenced" of=/dev/null bs=4k count=1 iflag=direct
refused dd if=/dev/zero of="$fenced" bs=4k count=1 oflag=direct conv=notrunc

step "detaching the old device does not affect the export"
detach p1 vol >/dev/null || die "detach: $(cat /run/call.err)"
until_true 20 test ! -e "$fenced" || die "$fenced is still there"
served || die "the detach also removed the export"

step "detaching a fenced nbd device does not affect a new device with the same index"
modprobe nbd nbds_max=2
attach p1 vol nbd
fenced=$device
attach p2 vol nbd false 0 true
until_true 180 shows p1 '"state":"fenced"' || die "not fenced: $(call p1 device.list '{}')"
# If p2's device was created before the old one was disconnected, it has the next index. Attach it
# again, so that it gets the freed one.
if [ "$device" != "$fenced" ]; then
  until_true 60 test ! -e "/sys/block/$(basename "$fenced")/backend" || die "still connected"
  detach p2 vol >/dev/null || die "detach: $(cat /run/call.err)"
  attach p2 vol nbd
fi
[ "$device" = "$fenced" ] || die "the kernel gave $device, not $fenced"
detach p1 vol >/dev/null || die "detach: $(cat /run/call.err)"
# A disconnected device has size zero.
[ "$(dd if="$device" bs=4k count=1 iflag=direct status=none | wc -c)" = 4096 ] ||
  die "the detach also disconnected another peer's device"
detach p2 vol >/dev/null || die "detach: $(cat /run/call.err)"
step "done"
