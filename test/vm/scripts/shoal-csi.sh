# Starts a peer, and then sends the calls of Kubernetes to the CSI services (csi-calls.mjs).
# SHOAL_VM_PROGRAM is a directory with the packaged bin/shoal.
. "$SHOAL_ROOT/test/vm/scripts/daemon-lib.sh"

show_failure() { tail -n 20 /run/daemon.log; show_daemon; }

modprobe -a ublk_drv nbd
mkdir -p /var/lib/shoal
mount -t tmpfs tmpfs /var/lib/shoal
printf '[data]\nlease = "20s"\n[gossip]\nenabled = false\n[api]\nremote = false\n' >/var/lib/shoal/shoal.toml
"$SHOAL_VM_PROGRAM/bin/shoal" daemon run --name p1 >/run/daemon.log 2>&1 &
until_true 900 grep -q '"ready"' /run/daemon.log || die "the daemon did not start"

step "a cluster"
post cluster/init '{}'
post disks "{\"path\":\"/var/lib/shoal/disk\",\"size\":$((128 << 20)),\"class\":\"ssd\"}"
post policies '{"name":"default","copies":1,"pg_count":4}'

step "the calls"
"$SHOAL_VM_PROGRAM/bin/with-node" "$SHOAL_ROOT/test/vm/scripts/csi-calls.mjs" $socket || die "a call failed"
no_io_errors
step "done"
