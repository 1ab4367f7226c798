# Reboots a machine with file systems, partitions and LVM on volumes, using the units and the udev
# rule in systemd/. No write may be lost, shutdown must not hit a timeout, and the entries of
# /etc/fstab must be mounted again. systemd runs as init of a PID namespace, so the kernel keeps
# running; the script clears what a real reboot would clear.
# SHOAL_VM_PROGRAM is a directory with the packaged bin/shoal. SHOAL_VM_PACKAGES is an archive of
# udev, LVM and fdisk.
. "$SHOAL_ROOT/test/vm/scripts/common.sh"

show_failure() {
  tail -n 40 /var/lib/shoal/log/* /run/boot.log
}

install_all() {
  tar -xf "$SHOAL_VM_PACKAGES" -C / --keep-directory-symlink
  cp -a "$SHOAL_VM_PROGRAM" /opt/shoal
  ln -s /opt/shoal/bin/shoal /usr/local/bin/shoal
  cp "$SHOAL_ROOT/systemd/"*.service /etc/systemd/system/
  cp "$SHOAL_ROOT/systemd/59-shoal.rules" /etc/udev/rules.d/
  # Under emulation, the daemon takes about a minute to start.
  mkdir /etc/systemd/system/service.d
  printf '[Service]\nTimeoutSec=900\n' >/etc/systemd/system/service.d/slow.conf
  mkdir /etc/systemd/system/trial.service.d
  ln -s /dev/null /etc/systemd/system/trial.service.d/slow.conf
  : >/etc/fstab
  printf '[device]\nno_probe = "vm-*"\n[data]\nlease = "20s"\n' >/var/lib/shoal/shoal.toml
  cat >/run/functions <<'END'
post() {
  curl -sS --fail-with-body --unix-socket /var/lib/shoal/run/shoal.sock --json "$2" "http://shoal/v1/$1"
}
# new_volume NAME VIA. It bypasses the command line, which is slow under emulation.
new_volume() {
  post volumes "{\"name\":\"$1\",\"size\":67108864}"
  request="{\"volume\":\"$1\",\"via\":\"$2\"}"
  post devices "$request" || post devices "$request" || post devices "$request"
}
eventually() { timeout 120 sh -c 'until test "$@"; do sleep 0.5; done' - "$@"; }
END
  # binfmt_misc does not work in a PID namespace.
  ln -s /dev/null /etc/systemd/system/proc-sys-fs-binfmt_misc.automount
  ln -s /dev/null /etc/systemd/system/systemd-binfmt.service
  # These are slow under emulation. The last one would clean /tmp, which may hold the repository.
  for unit in systemd-udev-trigger systemd-hwdb-update ldconfig systemd-journal-catalog-update \
    systemd-tmpfiles-setup; do
    ln -s /dev/null /etc/systemd/system/$unit.service
  done
  cat >/etc/systemd/system/trial.service <<'END'
[Unit]
After=shoal.service remote-fs.target
[Service]
Type=oneshot
ExecStart=/bin/sh -ex /run/trial
ExecStopPost=/usr/bin/systemctl reboot
TimeoutStartSec=infinity
StandardOutput=append:/run/trial.log
StandardError=inherit
END
  cat >/etc/systemd/system/trial.target <<'END'
[Unit]
Requires=basic.target
Wants=shoal.service lvm2-monitor.service remote-fs.target trial.service
After=basic.target
END
}

# Runs systemd from boot until shutdown, and clears what a reboot would clear.
boot() {
  : >/run/trial.log
  tail -f /run/trial.log &
  shown_by=$!
  unshare --pid --fork --mount-proc /lib/systemd/systemd --unit=trial.target \
    --log-target=console >/run/boot.log 2>&1 </dev/null || true
  kill $shown_by
  grep -q 'trial passed' /run/trial.log || die "the trial did not finish"
  read -r down rest </run/down
  read -r now rest </proc/uptime
  took=$((${now%.*} - ${down%.*}))
  echo "down in $took s"
  grep -E 'Failed|timed out|Timed out' /run/boot.log && die "something failed"
  # A shutdown that waits for an unserved device ends only after systemd's timeout.
  [ $took -lt 900 ] || die "the shutdown took $took s"
  refused ls /dev/ublkb*
  dmsetup remove_all --noudevsync
  refused ls /sys/block/nbd*/backend
  rm -rf /run/lvm /run/udev /dev/disk /dev/shoal /dev/data
}

modprobe -a ublk_drv dm-mod
# Each unused device would cost udev time.
modprobe nbd nbds_max=0
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mkdir -p /var/lib/shoal
mount -t tmpfs tmpfs /var/lib/shoal
install_all

step "the first boot: volumes in /etc/fstab, mounted by hand, with LVM, and of a virtual machine"
cat >/run/trial <<'END'
. /run/functions
shoal cluster init --name boot
shoal disk add /var/lib/shoal/d0 --size 512MiB
shoal policy create default --copies 1
for name in db lvm vm-1; do new_volume $name ublk; done
new_volume hand nbd

# Partitions follow the table.
printf ',8M\n,\n' | sfdisk -q /dev/shoal/lvm
eventually -e /dev/shoal/lvm-part2
echo , | sfdisk -q /dev/shoal/lvm
eventually ! -e /dev/shoal/lvm-part2
echo , | sfdisk -q /dev/shoal/hand
udevadm settle
test "$(blockdev --getsize64 /dev/shoal/lvm-part1)" = 66060288

vgcreate -q data /dev/shoal/lvm-part1
lvcreate -q -n lv -L 16M data
vgcreate -q guest /dev/shoal/vm-1
lvcreate -q -n lv -L 16M -an -Zn guest
mkdir -p /srv/db /srv/hand /srv/lv
mkfs.ext4 -q -L db /dev/shoal/db
mkfs.ext4 -q /dev/shoal/hand-part1
mkfs.ext4 -q /dev/data/lv
eventually -e /dev/disk/by-label/db

shoal volume resize db +4MiB 2>&1 | grep 'shoal detach db'

# An emulated peer needs longer than the 90 s for which systemd waits.
options=_netdev,x-systemd.device-timeout=900
printf '%s ext4 %s 0 0\n' '/dev/shoal/db /srv/db' $options '/dev/data/lv /srv/lv' $options >/etc/fstab
systemctl daemon-reload
systemctl start srv-db.mount srv-lv.mount
mount /dev/shoal/hand-part1 /srv/hand
# The data is deliberately not synced.
for name in db hand lv; do seq 100000 >/srv/$name/numbers; done
systemctl is-active lvm2-monitor
cat /proc/uptime >/run/down
echo trial passed
END
boot
no_io_errors

step "the second boot: everything returns, and the daemon is stopped before the shutdown"
cat >/run/trial <<'END'
. /run/functions
eventually -e /dev/shoal/hand-part1
mount /dev/shoal/hand-part1 /srv/hand
for name in db hand lv; do seq 100000 | cmp - /srv/$name/numbers; done
test "$(blockdev --getsize64 /dev/shoal/db)" = 71303168
test -e "/dev/disk/by-uuid/$(blkid -p -o value -s UUID /dev/shoal/db)"
eventually -e /dev/shoal/vm-1
udevadm settle
udevadm info /dev/shoal/vm-1 >/run/vm-1
grep SHOAL_PROBE=0 /run/vm-1
test -z "$(grep ID_FS_TYPE /run/vm-1)" -a ! -e /dev/guest/lv
umount /srv/db /srv/hand /srv/lv
systemctl stop shoal
ls /dev/ublkb*
cat /proc/uptime >/run/down
echo trial passed
END
boot
step "done"
