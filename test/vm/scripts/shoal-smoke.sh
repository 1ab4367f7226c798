# The shortest test of a volume as a ublk device: attach, write, read back, detach.
. "$SHOAL_ROOT/test/vm/scripts/shoal-lib.sh"

step "attach"
bring_up
attach p1 vol
[ "$(blockdev --getsize64 "$device")" = 402653184 ] || die "size of $device"

step "written data is read back, bypassing the page cache"
dd if=/dev/urandom of=/run/expected bs=64k count=4 status=none
dd if=/run/expected of="$device" bs=64k oflag=direct status=none
dd if="$device" of=/run/actual bs=64k count=4 iflag=direct status=none
cmp /run/expected /run/actual || die "the data differs"

step "detach"
until_true $hang_guard detach p1 vol || die "detach: $(cat /run/call.err)"
[ ! -e "$device" ] || die "$device is still there"
no_io_errors
