# Devices with all that the guest's kernel offers: they grow, survive a restart, and do not leak.
# shellcheck shell=sh
. "$SHOAL_ROOT/test/vm/scripts/ublk-leaks-lib.sh"
. "$SHOAL_ROOT/test/vm/scripts/shoal-grow.sh"

check_no_leaks "$(uname -r)"
