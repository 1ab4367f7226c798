# Runs a peer with three replicas on QEMU's drives, and removes two of them from the PCI bus while fio
# verifies a volume. SHOAL_VM_PROGRAM is a directory with the packaged bin/shoal.
. "$SHOAL_ROOT/test/vm/scripts/common.sh"

show_failure() { tail -n 40 /run/daemon.log /var/lib/shoal/log/*; get disks; get status; }
api() { curl -sS --fail-with-body --unix-socket /var/lib/shoal/run/shoal.sock "$@"; }
get() { api "http://shoal/v1/$1"; }
post() { api --json "$2" "http://shoal/v1/$1" >/run/reply || die "$1: $(cat /run/reply)"; }
shows() { sleep 1; get "$1" | grep -q "$2"; }
controller() { dirname "$(grep -l "^$1" /sys/class/nvme/*/serial)"; }
drive() { echo "/dev/$(basename "$(controller "$1")")n1"; }
has_passes() { check_load; [ "$(grep -c '^pass$' /run/passes)" -ge "$1" ]; }
continues() { until_true 300 has_passes $(($(grep -c '^pass$' /run/passes) + 2)) || die "I/O hangs"; }

# remove DISK PCI_DEVICE
remove() {
  echo 1 >"$2/remove"
  until_true 300 shows status "a drive of disk $1 [^\"]* was removed" || die "no finding"
  shows "disks/$1" '"state":"fenced","reason":"its drive was removed' || die "no cause"
  continues
}

modprobe -a virtio_blk ublk_drv
mkdir -p /var/lib/shoal
mount -t tmpfs tmpfs /var/lib/shoal
printf '[data]\nlease = "10s"\n[gossip]\nenabled = false\n' >/var/lib/shoal/shoal.toml
"$SHOAL_VM_PROGRAM/bin/shoal" daemon run --name p1 >/run/daemon.log 2>&1 &
until_true 600 grep -q '"ready"' /run/daemon.log || die "the daemon did not start"

step "a volume on three drives"
post cluster/init '{}'
for path in "$(drive stays)" "$(drive leaves)" /dev/vda; do
  post disks "{\"path\":\"$path\",\"class\":\"hdd\"}"
done
post policies '{"name":"three","copies":3,"min_in_sync":1,"failure_domain":"disk","pg_count":4}'
post volumes '{"name":"v","size":16777216,"policy":"three"}'
post devices '{"volume":"v"}'
load /dev/shoal/v --size=1M
continues

step "the NVMe drive is removed"
remove 2 "$(controller leaves)/device"
step "the virtio drive is removed"
remove 3 "$(dirname "$(readlink -f /sys/block/vda/device)")"
stop_load
if shows events/recent disk_backing_full; then die "a removed drive was taken for a full one"; fi
step "done"
