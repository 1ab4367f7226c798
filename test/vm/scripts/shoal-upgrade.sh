# Restarts one peer with another version, while its ublk device is mounted and under verified I/O: from
# an earlier release to this version, back, forward again, and once more at the new cluster level.
# SHOAL_VM_OLD_PROGRAM and SHOAL_VM_PROGRAM are directories with the packaged bin/shoal.
# SHOAL_VM_OLD_LEVEL and SHOAL_VM_LEVEL are their cluster levels.
. "$SHOAL_ROOT/test/vm/scripts/daemon-lib.sh"
dir=/var/lib/shoal

show_failure() { tail -n 20 /run/daemon.log /run/passes | cut -c 1-300; show_daemon; }

pid_of() { sed 's/[^0-9].*//' "$dir/run/$1.pid"; }
has_level() { api cluster | grep -q "\"level\":$1[,}]"; }
passes() { grep -c '^pass$' /run/passes || true; }
has_passes() { [ "$(passes)" -ge "$1" ] || ! kill -0 $fio_pid; }

# start PROGRAM: starts the daemon, and checks that its data process is of the same version.
start() {
  : >/run/daemon.log
  "$1/bin/shoal" daemon run --name p1 --dir $dir </dev/null >>/run/daemon.log 2>&1 &
  until_true 900 grep -q '"ready"' /run/daemon.log || die "$1 did not start"
  check grep -qF "$1/native/" "/proc/$(pid_of data)/maps"
}

# Waits for a pass of fio that has begun after this call.
expect_progress() {
  eventually has_passes $(($(passes) + 2))
  check_load
  no_io_errors
}

# restart PROGRAM: does what `systemctl restart shoal` does after the installation of a package.
restart() {
  control=$(pid_of control) data=$(pid_of data)
  kill -TERM "$control"
  eventually has_exited "$control"
  eventually has_exited "$data"
  check_load
  start "$1"
  expect_progress
  [ "$(readlink -f /dev/shoal/vol)" = "$device" ] || die "the volume has another device"
}

step "the earlier release attaches a volume"
modprobe ublk_drv
mkdir -p $dir
mount -t tmpfs -o mode=711 tmpfs $dir
printf '[data]\nlease = "20s"\n[gossip]\nenabled = false\n[api]\nremote = false\n' >$dir/shoal.toml
printf '[net]\nlisten = "127.0.0.1:7440"\n[docker]\nenabled = false\n' >>$dir/shoal.toml
start "$SHOAL_VM_OLD_PROGRAM"
post cluster/init '{}'
post disks "{\"path\":\"$dir/disk\",\"size\":$((384 << 20)),\"class\":\"ssd\"}"
post policies '{"name":"default","copies":1,"pg_count":4}'
new_volume vol 64 ublk
eventually test -b /dev/shoal/vol
device=$(readlink -f /dev/shoal/vol)
mkfs.ext4 -q -F -E nodiscard "$device"
mount "$device" /mnt/v
seq 100000 >/mnt/v/numbers
sync -f /mnt/v
# The rate leaves the emulated CPU time for Node. The load has requests in flight at each restart.
load /mnt/v/file --size=512k --rate_iops=20,20 --iodepth=4 --verify_backlog=32
expect_progress

step "the upgrade"
restart "$SHOAL_VM_PROGRAM"
check has_level "$SHOAL_VM_OLD_LEVEL"

step "the return to the earlier release"
restart "$SHOAL_VM_OLD_PROGRAM"

step "the second upgrade, and the new level"
restart "$SHOAL_VM_PROGRAM"
check "$SHOAL_VM_PROGRAM/bin/shoal" cluster upgrade --server unix:$socket
check has_level "$SHOAL_VM_LEVEL"
expect_progress
restart "$SHOAL_VM_PROGRAM"

step "the data is intact, and this version detaches the device"
stop_load
echo 3 >/proc/sys/vm/drop_caches
seq 100000 | check cmp - /mnt/v/numbers
umount /mnt/v
e2fsck -fn "$device" >/run/fsck.log || die "$(cat /run/fsck.log)"
no_io_errors
check "$SHOAL_VM_PROGRAM/bin/shoal" detach vol --server unix:$socket
eventually test ! -e "$device"
step "done"
