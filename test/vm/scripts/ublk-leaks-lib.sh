# Checks that no ublk device stays behind. The peer p1 must be running.
# shellcheck shell=sh
. "$SHOAL_ROOT/test/vm/scripts/shoal-lib.sh"

has_no_device() { [ -z "$(ls /sys/class/ublk-char)" ]; }
expect_no_device() { until_true $hang_guard has_no_device || die "a device has leaked $1"; }

# check_no_leaks RELEASE: the argument only names the steps.
check_no_leaks() {
  step "$1: the probe starts a device"
  "$data_program" --check-ublk || die "the probe has failed"
  expect_no_device "from the probe"

  step "$1: a device that is open is detached only by force, and does not stay"
  until_true $hang_guard call p1 volume.attach '{"volume":"vol","via":"ublk","read_only":false,"takeover":false}' ||
    die "attach: $(cat /run/call.err)"
  attach p1 vol
  exec 7<"$device"
  refused detach p1 vol
  detach p1 vol true >/dev/null || die "forced detach: $(cat /run/call.err)"
  expect_no_device "from a forced detach"

  step "$1: the next device works while the old one is still open"
  attach p1 vol
  probe_read "$device" || die "$device cannot be read"
  exec 7<&-
  until_true $hang_guard detach p1 vol || die "detach: $(cat /run/call.err)"
  expect_no_device "from a detach"
  if grep 'failed to delete' "$cluster/p1.log"; then die "a deletion has failed"; fi
}
