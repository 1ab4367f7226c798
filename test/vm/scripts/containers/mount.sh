# `shoal mount` and `shoal umount` on a ublk device. all.sh runs this.
. "$SHOAL_ROOT/test/vm/scripts/containers/lib.sh"

step "format as XFS, with an entry in /etc/fstab that mount(8) accepts"
expect 'mounted vol at /srv/vol (new xfs)' shoal mount vol /srv/vol --mkfs xfs --persist
expect 4096 stat -f -c %S /srv/vol
echo kept >/srv/vol/file
umount /srv/vol
mount /srv/vol
blocks=$(stat -f -c %b /srv/vol)
shoal umount /srv/vol
refused grep /srv/vol /etc/fstab
expect_released vol

step "on the other peer after a resize, the file system is kept and grown"
api p2 /v1/volumes/vol/resize '{"size":536870912}' >/dev/null
export SHOAL_SERVER=unix:$cluster/p2/run/shoal.sock
expect 'mounted vol at /srv/vol (xfs)' shoal mount vol /srv/vol --mkfs ext4
expect kept cat /srv/vol/file
[ "$(stat -f -c %b /srv/vol)" -gt "$blocks" ] || die "the file system did not grow"
shoal umount /srv/vol
expect_released vol
no_io_errors
