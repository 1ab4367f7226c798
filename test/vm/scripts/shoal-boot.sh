# Reboots a machine with file systems, partitions, LVM and LUKS on volumes, using the units and the udev
# rule in systemd/. No write may be lost, no shutdown may hit a timeout, and the entries of /etc/fstab
# must be mounted again, also if the volumes come after systemd's default timeout.
# SHOAL_VM_PROGRAM is a directory with the packaged bin/shoal.
. "$SHOAL_ROOT/test/vm/scripts/systemd-lib.sh"

mounts='db hand kept lv secret'

install_all() {
  ln -sf "$SHOAL_VM_PROGRAM/bin/shoal" /usr/local/bin/shoal
  cp "$SHOAL_ROOT/systemd/"*.service $units
  cp "$SHOAL_ROOT/systemd/"*.rules /etc/udev/rules.d/
  printf '[device]\nno_probe = "vm-*"\n' >>/var/lib/shoal/shoal.toml
  # The real one fails without a mail address.
  printf '[Service]\nExecStart=/bin/true\n' >$units/mdmonitor.service
  cat >$units/app.service <<'END'
[Unit]
RequiresMountsFor=/srv/kept
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/sh -c 'if mountpoint /srv/kept; then echo started >>/srv/kept/starts; fi'
[Install]
WantedBy=multi-user.target
END
  systemctl --root=/ -q enable shoal remote-fs.target lvm2-monitor blk-availability app
}

is_same_device() { [ "$(realpath -e "$1")" = "$(realpath "$2")" ]; }
has_numbers() { seq 100000 | cmp - "$1"; }
has_finding() { api status | grep -q "\"$1\""; }
lacks_finding() { api status >/run/status && ! grep -q "\"$1\"" /run/status; }
has_started() { [ "$(grep -c started /srv/kept/starts)" = "$1" ]; }
has_given_up() { journalctl -q -o cat _PID=1 | grep -q "Dependency failed for $1"; }
is_inactive() { ! systemctl is-active -q "$1"; }
is_lvm_idle() { ! systemctl is-active 'lvm-activate-*' | grep -q '^activ'; }
luks_format() {
  cryptsetup luksFormat -q --luks2-keyslots-size 1M --pbkdf pbkdf2 --pbkdf-force-iterations 1000 \
    "$1" /etc/luks.key
}
force_detach() { check curl -sSf -X DELETE --unix-socket $socket "http://shoal/v1/devices/$1?force=true"; }

forced_detaches() {
  step "a forced detach removes LVM and LUKS, and names what is in use"
  new_volume dead 64 ublk
  post volumes/dead/settings '{"activate":true}'
  udevadm settle
  vgcreate -q dead /dev/shoal/dead
  for name in idle busy; do lvcreate -q -n $name -L 24M dead; done
  luks_format /dev/dead/idle
  cryptsetup open -d /etc/luks.key /dev/dead/idle inner
  udevadm settle
  exec 7</dev/dead/busy
  shoal detach dead --force 2>/run/notes 7<&-
  cat /run/notes
  for name in inner dead-idle; do check grep -q "^removed /dev/mapper/$name" /run/notes; done
  check grep -q '^warning: /dev/mapper/dead-busy' /run/notes
  check has_finding mapping_stale
  exec 7<&-
  eventually lacks_finding mapping_stale
  attach dead ublk
  udevadm settle
  eventually is_lvm_idle
  vgchange -q -ay dead
  check cryptsetup isLuks /dev/dead/idle
  force_detach dead

  step "a forced detach stops an array, which does not return if the volume is a guest's"
  new_volume raid 16 ublk
  modprobe raid1
  mdadm -q --create /dev/md7 --run --level 1 --raid-devices 2 --metadata 1.2 /dev/shoal/raid missing
  udevadm settle
  force_detach raid
  refused grep '^md' /proc/mdstat
  post devices '{"volume":"raid","via":"ublk","no_probe":true}'
  udevadm settle
  refused grep '^md' /proc/mdstat
}

first_boot() {
  step "volumes for /etc/fstab, for mounting by hand, for LVM, and of a virtual machine"
  shoal cluster init --name boot --disk /dev/nvme1n1
  # Once loaded, this is the kernel's default for a device with one queue.
  modprobe mq-deadline
  for name in db lvm vm-1; do new_volume $name 64 ublk; done
  new_volume hand 64 nbd

  step "shoal qualify does not take a blank volume for an unused drive"
  for name in vm-1 hand; do
    refused shoal qualify --drive /dev/shoal/$name --confirm /dev/shoal/$name
    check grep 'may be a volume' /run/refused.log
  done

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
  post volumes/lvm/settings '{"activate":true}'
  check test ! -e /dev/shoal/.no-activate/lvm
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

  step "the guide's filter hides a guest's volume group from LVM's commands"
  check vgs guest
  echo 'devices { global_filter = [ "r|/shoal-unprobed-|" ] }' >/etc/lvm/lvmlocal.conf
  refused vgs guest
  check vgs data

  step "LUKS"
  echo secret >/etc/luks.key
  new_volume my-luks 48 ublk
  luks_format /dev/shoal/my-luks
  echo 'secret /dev/shoal/my-luks /etc/luks.key luks,_netdev' >/etc/crypttab
  systemctl daemon-reload
  systemctl start systemd-cryptsetup@secret
  mkfs.ext4 -q /dev/mapper/secret

  no_io_errors
  forced_detaches
  reset_io_errors

  step "a snapshot does not take over the links of its volume"
  post snapshots '{"snapshots":["db@s"]}'
  attach db@s ublk
  udevadm settle
  check is_same_device /dev/disk/by-label/db /dev/shoal/db

  step "mounts with unwritten data"
  post volumes/db/resize "{\"size\":$((68 << 20))}"
  printf '%s ext4 _netdev 0 0\n' '/dev/shoal/db /srv/db' '/dev/data/lv /srv/lv' \
    '/dev/mapper/secret /srv/secret' >/etc/fstab
  new_volume kept 32 ublk
  shoal mount kept /srv/kept --mkfs ext4 --persist
  systemctl start srv-db.mount srv-lv.mount srv-secret.mount
  mount /dev/shoal/hand-part1 /srv/hand
  check systemctl is-active -q lvm2-monitor
  for name in $mounts; do seq 100000 >/srv/$name/numbers; done
  # The next boot has no devices until the test loads their driver.
  echo 'install ublk_drv /bin/false' >/etc/modprobe.d/late.conf
}

check_return() {
  step "the devices, links and mounts return"
  for name in db kept lv secret; do eventually mountpoint /srv/$name; done
  for name in hand-part1 vm-1 db@s; do eventually test -e /dev/shoal/$name; done
  udevadm settle
  mount /dev/shoal/hand-part1 /srv/hand
  for name in $mounts; do check has_numbers /srv/$name/numbers; done
  for unit in app remote-fs.target; do eventually systemctl is-active $unit; done
  eventually lacks_finding mount_missing
  check has_mib /dev/shoal/db 68
  check is_same_device "/dev/disk/by-uuid/$(blkid -p -o value -s UUID /dev/shoal/db)" /dev/shoal/db
  for name in vm-1 db@s; do
    udevadm info /dev/shoal/$name >/run/info
    check grep -q SHOAL_PROBE=0 /run/info
    refused grep ID_FS_TYPE /run/info
  done
  check test ! -e /dev/guest/lv
  refused grep '^md' /proc/mdstat
}

late_start() {
  step "systemd gives up on the volumes"
  # Polling is expensive under emulation.
  sleep 80
  for unit in app srv-db srv-lv srv-secret; do eventually has_given_up $unit; done
  eventually has_finding mount_missing
  refused touch /srv/kept/lost
  rm /etc/modprobe.d/late.conf
  modprobe ublk_drv
  check_return
  check has_started 1
  step "a power failure"
  for name in $mounts; do seq 100000 >/srv/$name/synced; done
  sync
  no_io_errors
  cut_power
}

after_power_failure() {
  check_return
  for name in $mounts; do check has_numbers /srv/$name/synced; done
  check has_started 2
  step "shoal umount releases the mount point"
  shoal umount /srv/kept
  check rmdir /srv/kept
  step "the daemon is stopped before the shutdown"
  # systemd may notice a plain umount late, and would then repeat it when it closes the mapping.
  systemctl stop srv-secret.mount
  systemctl stop systemd-cryptsetup@secret
  umount /srv/db /srv/hand /srv/lv
  for name in db hand lv; do eventually is_inactive srv-$name.mount; done
  udevadm settle
  systemctl stop shoal
  check ls /dev/ublkb*
}

run_machine "$@"
