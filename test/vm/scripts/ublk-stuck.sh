# Tests ublk devices that the kernel does not release from a dead data process. They are reported, a forced
# detach abandons them, and their volumes are attached again under new numbers.
#
# The kernel works as designed here: another process keeps the dead server's rings open. When that process
# ends, the kernel releases the devices, and the data process removes them.
. "$SHOAL_ROOT/test/vm/scripts/shoal-lib.sh"

# Keeps the rings of p1's data process open, with pidfd_open(2) and pidfd_getfd(2). Sets $keeper.
keep_rings() {
  rm -f /run/kept
  perl -e '
    my $pid = shift() + 0;
    my $process = syscall(434, $pid, 0);
    for my $link (grep { readlink =~ /io_uring/ } </proc/$pid/fd/*>) {
      my ($fd) = $link =~ /(\d+)$/;
      syscall(438, $process, $fd + 0, 0) >= 0 or die $!;
    }
    open my $done, ">", "/run/kept";
    sleep' "$(pid_of p1)" &
  keeper=$!
  until_true $hang_guard test -e /run/kept || die "the rings were not kept"
  # One of the rings also keeps the listener of this socket open, which the next process would not replace.
  rm "$cluster/p1/run/nbd.sock"
}
stuck() { call p1 device.stuck '{}'; }
reports() { stuck | grep -qF "$1"; }
restart() { kill_peer p1; start p1; }

step "two volumes with data"
bring_up
dd if=/dev/urandom of=/run/data bs=1M count=1 status=none
attach p1 other
other=$device
attach p1 vol
old=$device
dd if=/run/data of="$old" bs=1M oflag=direct status=none

step "the devices are not released, and a write waits"
keep_rings
restart
dd if=/dev/zero of="$old" bs=4k count=1 oflag=direct conv=notrunc status=none 2>/run/writer.log &
writer=$!
until_true $hang_guard shows p1 'has not released' || die "no reason: $(call p1 device.list '{}')"

step "a forced detach need not wait until the device counts as stuck"
detach p1 other true >/dev/null || die "detach --force: $(cat /run/call.err)"
reports "{\"path\":\"$other\",\"volume\":null}" || die "not reported as abandoned: $(stuck)"

step "after a minute, the other device is stuck, and the errors name the way out"
poll_seconds=2
until_true $hang_guard shows p1 '"state":"stuck"' || die "not stuck: $(call p1 device.list '{}')"
poll_seconds=0.1
reports "{\"path\":\"$old\",\"volume\":\"vol\"}" || die "not reported: $(stuck)"
refused detach p1 vol
grep -q 'shoal detach vol --force' /run/call.err || die "no next step: $(cat /run/call.err)"

step "a forced detach abandons it, and the volume gets a new device"
detach p1 vol true >/dev/null || die "detach --force: $(cat /run/call.err)"
attach p1 vol
[ "$device" != "$old" ] && [ "$device" != "$other" ] || die "$device is an abandoned device"
unchanged() { dd if="$device" bs=1M count=1 iflag=direct status=none | cmp - /run/data || die "$1"; }
unchanged "acknowledged data was lost"

step "the next data process recovers the new device, and still reports the abandoned ones"
restart
probe_read "$device" || die "$device is not served again"
for one in $old $other; do reports "{\"path\":\"$one\",\"volume\":null}" || die "forgotten: $(stuck)"; done
kill -0 $writer || die "the write has ended: $(cat /run/writer.log)"

step "once the kernel releases the devices, they are removed, and the old write fails"
kill $keeper
if wait $writer; then die "a write to an abandoned device has succeeded"; fi
none_is_stuck() { [ "$(stuck)" = '[]' ]; }
until_true $hang_guard none_is_stuck || die "still reported: $(stuck)"
[ ! -e "$old" ] && [ ! -e "$other" ] || die "left: $(ls /dev/ublkb*)"
unchanged "the abandoned device has written to the volume"

step "a forced detach without a daemon also abandons a device"
keep_rings
kill_peer p1
"$peer_program" detach "$cluster/p1/run/devices" vol >/dev/null || die "forced detach"
start p1
until_true $hang_guard reports "{\"path\":\"$device\",\"volume\":null}" || die "not reported: $(stuck)"
is_free() { ! call p1 state.get '{}' | grep -q '"attachments":\[{'; }
until_true $hang_guard is_free || die "still attached"
attach p1 vol
unchanged "acknowledged data was lost"
step "done"
