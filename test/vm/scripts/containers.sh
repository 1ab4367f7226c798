# Runs the scripts containers-PART.sh that the arguments name, all in one guest, because starting
# two peers under emulation takes minutes.
. "$SHOAL_ROOT/test/vm/scripts/containers-lib.sh"

step "two peers"
bring_up
for part in "$@"; do sh "$SHOAL_ROOT/test/vm/scripts/containers-$part.sh"; done
no_io_errors
step "done"
