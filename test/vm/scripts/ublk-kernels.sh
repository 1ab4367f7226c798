# Devices on each release of the ublk driver that lacks something which a later one has. The guest's
# kernel stands in for the older ones (native/crates/ublk/src/extensions.rs).
# shellcheck shell=sh
. "$SHOAL_ROOT/test/vm/scripts/ublk-leaks-lib.sh"

bring_up
for release in 6.5 6.11 6.16 7.0; do
  export SHOAL_UBLK_KERNEL=$release
  kill_peer p1
  start p1
  check_no_leaks $release
done
