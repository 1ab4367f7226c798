# Runs a peer on QEMU's NVMe drives, one of which reports that it is failing, and on a virtio disk,
# which has no SMART data. Only the failing drive may be drained.
# SHOAL_VM_PROGRAM is a directory with the packaged bin/shoal.
. "$SHOAL_ROOT/test/vm/scripts/common.sh"

show_failure() { tail -n 40 /run/daemon.log /var/lib/shoal/log/*; get disks; get status; }
api() { curl -sS --fail-with-body --unix-socket /var/lib/shoal/run/shoal.sock "$@"; }
get() { api "http://shoal/v1/$1"; }
post() { api --json "$2" "http://shoal/v1/$1" >/run/reply || die "$1: $(cat /run/reply)"; }
shows() { sleep 1; get "$1" | grep -q "$2"; }
drive() { echo "/dev/$(basename "$(dirname "$(grep -l "^$1" /sys/class/nvme/*/serial)")")n1"; }

modprobe virtio_blk
mkdir -p /var/lib/shoal
mount -t tmpfs tmpfs /var/lib/shoal
printf '[data]\nlease = "10s"\n[gossip]\nenabled = false\n' >/var/lib/shoal/shoal.toml
"$SHOAL_VM_PROGRAM/bin/shoal" daemon run --name p1 >/run/daemon.log 2>&1 &
until_true 600 grep -q '"ready"' /run/daemon.log || die "the daemon did not start"

step "three disks"
post cluster/init '{}'
for path in "$(drive good)" /dev/vda "$(drive failing)"; do post disks "{\"path\":\"$path\"}"; done
post policies '{"name":"default","copies":2,"failure_domain":"disk","pg_count":4}'

step "the failing drive is drained, and only that one"
until_true 300 shows status 'disk 3 [^"]* is failing","next":"it is drained' || die "no drain"
shows disks/1 '"state":"in".*"verdict":"ok","wear_percent":0' || die "the good drive"
shows disks/2 '"state":"in".*"verdict":"unknown".*Unable to detect' || die "the virtio disk"
api http://shoal/metrics | grep '^shoal_disk_failing{disk="3"} 1' || die "no metric"
"$SHOAL_VM_PROGRAM/bin/shoal" disk show 3 | tee /run/shown | grep -E '^(health|wear|spare|temp|media)'
grep -q '^health  *failing' /run/shown || die "disk show"
step "done"
