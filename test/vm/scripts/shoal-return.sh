# Measures how long a ublk device stalls when its data process is killed under verified I/O. Run it
# with --icount: three peers, fio and the kernel then share one CPU at one instruction per
# nanosecond.
. "$SHOAL_ROOT/test/vm/scripts/shoal-lib.sh"
# The default lease suffices, because this guest's clock advances with the instructions executed.
lease_ms=2000

check_in_sync_and_load() {
  until_true 300 all_in_sync || die "replicas in sync: $(in_sync_counts)"
  check_load
}

bring_up
until_true 300 all_in_sync || die "replicas in sync: $(in_sync_counts)"
attach p1 vol
load "$device" --size=2m --iodepth=4 --rate_iops=20,20 --verify_backlog=16
killed_under_load "$1" p1 "$device" check_in_sync_and_load
stop_load
no_io_errors
print_recovery_times
