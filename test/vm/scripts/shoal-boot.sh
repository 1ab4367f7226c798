# Reboots a machine with file systems, partitions and LVM on volumes, using the units and the udev
# rule in systemd/. No write may be lost, no shutdown may hit a timeout, and the entries of /etc/fstab
# must be mounted again. SHOAL_VM_PROGRAM is a directory with the packaged bin/shoal.
. "$SHOAL_ROOT/test/vm/scripts/systemd-lib.sh"

install_all() {
  ln -sf "$SHOAL_VM_PROGRAM/bin/shoal" /usr/local/bin/shoal
  cp "$SHOAL_ROOT/systemd/"*.service $units
  cp "$SHOAL_ROOT/systemd/"*.rules /etc/udev/rules.d/
  printf '[device]\nno_probe = "vm-*"\n' >>/var/lib/shoal/shoal.toml
  systemctl --root=/ -q enable shoal remote-fs.target lvm2-monitor blk-availability
}

is_same_device() { [ "$(realpath -e "$1")" = "$(realpath "$2")" ]; }
has_numbers() { seq 100000 | cmp - "$1"; }

first_boot() {
  step "volumes for /etc/fstab, for mounting by hand, for LVM, and of a virtual machine"
  shoal cluster init --name boot --disk /dev/nvme1n1
  # Once loaded, this is the kernel's default for a device with one queue.
  modprobe mq-deadline
  for name in db lvm vm-1; do new_volume $name 64 ublk; done
  new_volume hand 64 nbd

  step "partitions follow the table"
  printf ',8M\n,\n' | sfdisk -q /dev/shoal/lvm
  eventually test -e /dev/shoal/lvm-part2
  echo , | sfdisk -q /dev/shoal/lvm
  eventually test ! -e /dev/shoal/lvm-part2
  echo , | sfdisk -q /dev/shoal/hand
  udevadm settle
  check has_mib /dev/shoal/lvm-part1 63

  step "a ublk device has no I/O scheduler"
  check grep -F '[none]' "/sys/block/$(basename "$(realpath /dev/shoal/db)")/queue/scheduler"

  step "LVM and file systems"
  vgcreate -q data /dev/shoal/lvm-part1
  lvcreate -q -n lv -L 16M data
  refused_as_disk /dev/data/lv
  vgcreate -q guest /dev/shoal/vm-1
  lvcreate -q -n lv -L 16M -an -Zn guest
  mkdir -p /srv/db /srv/hand /srv/lv
  mkfs.ext4 -q -L db /dev/shoal/db
  mkfs.ext4 -q /dev/shoal/hand-part1
  mkfs.ext4 -q -L lv /dev/data/lv
  eventually is_same_device /dev/disk/by-label/db /dev/shoal/db

  step "a snapshot does not take over the links of its volume"
  post snapshots '{"snapshots":["db@s"]}'
  attach db@s ublk
  udevadm settle
  check is_same_device /dev/disk/by-label/db /dev/shoal/db

  step "mounts with unwritten data"
  post volumes/db/resize "{\"size\":$((68 << 20))}"
  printf '%s ext4 _netdev 0 0\n' '/dev/shoal/db /srv/db' '/dev/data/lv /srv/lv' >/etc/fstab
  systemctl daemon-reload
  systemctl start srv-db.mount srv-lv.mount
  mount /dev/shoal/hand-part1 /srv/hand
  check systemctl is-active -q lvm2-monitor
  for name in db hand lv; do seq 100000 >/srv/$name/numbers; done
}

check_return() {
  step "the devices, links and mounts return"
  for name in db lv; do eventually mountpoint /srv/$name; done
  for name in hand-part1 vm-1 db@s; do eventually test -e /dev/shoal/$name; done
  udevadm settle
  mount /dev/shoal/hand-part1 /srv/hand
  for name in db hand lv; do check has_numbers /srv/$name/numbers; done
  check has_mib /dev/shoal/db 68
  check is_same_device "/dev/disk/by-uuid/$(blkid -p -o value -s UUID /dev/shoal/db)" /dev/shoal/db
  for name in vm-1 db@s; do
    udevadm info /dev/shoal/$name >/run/info
    check grep -q SHOAL_PROBE=0 /run/info
    refused grep ID_FS_TYPE /run/info
  done
  check test ! -e /dev/guest/lv
}

after_shutdown() {
  check_return
  step "a power failure"
  for name in db hand lv; do seq 100000 >/srv/$name/synced; done
  sync
  no_io_errors
  cut_power
}

after_power_failure() {
  check_return
  for name in db hand lv; do check has_numbers /srv/$name/synced; done
  step "the daemon is stopped before the shutdown"
  umount /srv/db /srv/hand /srv/lv
  udevadm settle
  systemctl stop shoal
  check ls /dev/ublkb*
}

run_machine "$@"
