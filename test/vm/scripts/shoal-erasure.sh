# Tests ext4 on a ublk device of a 2+1 volume. One peer is killed under verified I/O. After it has
# caught up, another one is killed, so that the data is decoded from the resynced shards.
. "$SHOAL_ROOT/test/vm/scripts/shoal-lib.sh"

passes() { grep -c '^pass$' /run/passes || true; }
has_passes() { [ "$(passes)" -ge "$1" ]; }
# Waits for one whole pass of fio that starts after this call.
await_pass() {
  until_true 300 has_passes $(($(passes) + 2)) || { check_load; die "the load makes no progress"; }
}

# compare NAME...: reads files from the device, and compares them with their originals in /run.
compare() {
  echo 3 >/proc/sys/vm/drop_caches
  for name in "$@"; do cmp "/run/$name" "/mnt/v/$name" || die "$name differs from what was written"; done
}
write_file() {
  dd if=/dev/urandom of="/run/$1" bs=1M count=2 status=none
  cp "/run/$1" "/mnt/v/$1"
  sync -f /mnt/v
}

step "ext4 on a 2+1 volume"
bring_up
until_true 300 all_in_sync || die "members in sync: $(in_sync_counts)"
attach p1 vol
mkfs.ext4 -q -F -E nodiscard "$device"
mount "$device" /mnt/v
write_file healthy

step "kill -9 of p3 under verified I/O"
load /mnt/v/file --size=1m --iodepth=8 --verify_backlog=64
await_pass
touch /run/no-joins
kill_peer p3
await_pass
stop_load
write_file degraded
compare healthy degraded

step "p3 catches up, and replaces p2 in decoding"
start p3
rm /run/no-joins
until_true 300 all_in_sync || die "members in sync: $(in_sync_counts)"
touch /run/no-joins
kill_peer p2
compare healthy degraded
fio_verify /mnt/v/file --size=1m --iodepth=8
no_io_errors
umount /mnt/v
e2fsck -fn "$device" >/run/fsck.log || die "$(cat /run/fsck.log)"
step "done"
