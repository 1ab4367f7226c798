# Tests the harness itself: the guest's root file system, its kernel modules, and the propagation of
# failures. Exits with 4 if SHOAL_VM_SERVER is not an executable.
set -eu
uname -r
grep -q ' / overlay ' /proc/mounts
modprobe -a ublk_drv nbd xfs
ls -l /dev/ublk-control /dev/nbd0
[ -z "${SHOAL_VM_SERVER:-}" ] || [ -x "$SHOAL_VM_SERVER" ] || exit 4
