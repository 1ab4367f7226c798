# Runs a peer with three replicas on QEMU's NVMe drives, and makes them fail under a verified load.
# After the setup, it sends Shoal only queries. SHOAL_VM_PROGRAM is a directory with the packaged bin/shoal.
. "$SHOAL_ROOT/test/vm/scripts/common.sh"

show_failure() { tail -n 40 /run/daemon.log /var/lib/shoal/log/*; dmesg | tail -n 20; get disks; get status; }
api() { curl -sS --fail-with-body --unix-socket /var/lib/shoal/run/shoal.sock "$@"; }
get() { api "http://shoal/v1/$1"; }
post() { api --json "$2" "http://shoal/v1/$1" >/run/reply || die "$1: $(cat /run/reply)"; }
shows() { sleep 2; get "$1" | grep -q "$2"; }
expect() { until_true 300 shows "$1" "$2" || die "$1 does not show $2"; }
controller() { dirname "$(grep -l "^$1" /sys/class/nvme/*/serial)"; }
namespace() { ls -d "$(controller "$1")"/nvme*n*; }
drive() { echo "/dev/$(basename "$(namespace "$1")")"; }
has_passes() { sleep 1; check_load; [ "$(grep -c '^pass$' /run/passes)" -ge "$1" ]; }
continues() { until_true 300 has_passes $(($(grep -c '^pass$' /run/passes) + 5)) || die "I/O hangs"; }
heals() { expect status '"health":"ok"'; continues; }
data_pid() { cut -d ' ' -f 1 /var/lib/shoal/run/data.pid; }
is_stuck() { sleep 1; grep -q '^State:.D' /proc/"$1"/task/*/status; }

# pull SERIAL: a holder of the old node keeps its name in use, so the drive returns under another.
pull() {
  exec 7<"$(drive "$1")"
  sleep 3600 <&7 >/dev/null 2>&1 &
  exec 7<&-
  echo 1 >"$(controller "$1")/device/remove"
}

# limit SERIAL RATE: at two bytes per second, the daemon's commands to the drive hang in the kernel.
limit() { echo "$(cat "$(namespace "$1")/dev") rbps=$2 wbps=$2" >/run/cgroup/shoal/io.max; }

# One pass of the load, for which starting fio would be too slow. Each slot is compared just before it is
# overwritten, so a fault can lie between a write and its check. Consecutive slots lie in different extents.
pass=0
rewrite_slot() {
  pass=$((pass + 1))
  slot=$((pass % 4 * 256 + pass / 4 % 4))
  [ ! -e /run/slot.$slot ] || check_slot $slot
  printf "%04095d\n" $pass $slot $pass $slot >/run/slot.$slot
  dd if=/run/slot.$slot of=/dev/shoal/v bs=4k seek=$((slot * 4)) oflag=direct status=none
  sleep 0.3
}
check_slot() { dd if=/dev/shoal/v bs=16k skip="$1" count=1 iflag=direct status=none | cmp - "/run/slot.$1"; }

modprobe ublk_drv
mkdir -p /var/lib/shoal /run/cgroup
mount -t tmpfs tmpfs /var/lib/shoal
mount -t cgroup2 none /run/cgroup
echo +io >/run/cgroup/cgroup.subtree_control
mkdir /run/cgroup/shoal
limit a max
printf '[data]\nlease = "10s"\npoll_us = 0\n[gossip]\nenabled = false\n' >/var/lib/shoal/shoal.toml
sh -c 'echo $$ >/run/cgroup/shoal/cgroup.procs && exec "$0" daemon run --name p1' \
  "$SHOAL_VM_PROGRAM/bin/shoal" >/run/daemon.log 2>&1 &
until_true 600 grep -q '"ready"' /run/daemon.log || die "the daemon did not start"

step "a volume on three drives"
post cluster/init '{}'
for serial in a b c; do
  post disks "{\"path\":\"$(drive $serial)\",\"class\":\"hdd\"}"
done
post policies '{"name":"three","copies":3,"failure_domain":"disk","pg_count":4}'
post volumes '{"name":"v","size":16777216,"policy":"three"}'
post devices '{"volume":"v"}'
fio_verify /dev/shoal/v --offset=9M --size=128k
repeat_in_background rewrite_slot
heals

step "a drive hangs, and the data process is killed twice"
limit a 2
expect status '"code":"drive_hung"'
continues
kill -9 "$(data_pid)"
continues
# Its successor has a thread that waits for the drive, and therefore cannot exit.
victim=$(data_pid)
until_true 300 is_stuck "$victim" || die "no thread waits for the drive"
kill -9 "$victim"
continues
is_stuck "$victim" || die "the killed process has exited"
expect status '"code":"drive_hung"'
limit a max
heals

step "a drive is pulled, and returns under another name"
before=$(drive b)
pull b
expect status '"code":"drive_removed"'
continues
echo 1 >/sys/bus/pci/rescan
heals
[ "$(drive b)" != "$before" ] || die "the drive has kept its name"
expect disks/2 "\"path\":\"$(drive b)\""

step "all controllers are reset, and then a drive refuses writes for a while"
for serial in a b c; do echo 1 >"$(controller $serial)/reset_controller"; done
blockdev --setro "$(drive c)"
expect disks/3 '"state":"fenced","reason":"a write to its drive failed: [^"]*os error'
blockdev --setrw "$(drive c)"
heals

step "all drives are pulled at once, and return under other names"
for serial in a b c; do pull $serial; done
expect status '"code":"drive_removed"'
check_load
echo 1 >/sys/bus/pci/rescan
heals

step "all drives hang at once"
for serial in a b c; do limit $serial 2; done
for disk in 1 2 3; do expect disks/$disk '"state":"stalled"'; done
for serial in a b c; do limit $serial max; done
heals

stop_load
for file in /run/slot.*; do check_slot "${file#*.}"; done
fio_verify /dev/shoal/v --offset=9M --size=128k --verify_only
if dmesg | grep 'I/O error, dev ublkb'; then die "the volume has returned errors"; fi
if shows events/recent 'store_rebuilt\|disk_failing'; then die "a passing fault was taken for damage"; fi
step "done"
