# How long a ublk device waits when its data process is killed under verified I/O, for a guest started
# with --icount: three peers, fio and the kernel share one CPU that does an instruction in a nanosecond.
. "$SHOAL_ROOT/test/vm/scripts/shoal-lib.sh"
# The product's own: this guest's clock goes by what it gets done.
lease_ms=2000

is_whole_and_loaded() {
  until_true 300 all_three || die "copies in sync: $(copies)"
  loaded
}

bring_up
until_true 300 all_three || die "copies in sync: $(copies)"
attach p1 vol
load "$device" --size=2m --iodepth=4 --rate_iops=20,20 --verify_backlog=16
killed_under_load "$1" p1 "$device" is_whole_and_loaded
calm
no_io_errors
say_returns
