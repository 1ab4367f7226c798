# Installs the Debian package on a systemd machine with the commands of the installation guide,
# upgrades it under a mounted volume, reboots, and purges it. SHOAL_VM_FILES holds the package, and
# the guide's commands in the file `guide`.
. "$SHOAL_ROOT/test/vm/scripts/systemd-lib.sh"

install_all() {
  systemctl --root=/ -q enable remote-fs.target
  # APT and man-db would spend minutes on the host's indexes.
  rm -rf /var/lib/apt/lists/* /etc/apt/apt.conf.d/* /var/lib/man-db/auto-update
  echo 'APT::Get::Assume-Yes "true"; Dpkg::Use-Pty "false";' >/etc/apt/apt.conf.d/trial
  echo force-unsafe-io >/etc/dpkg/dpkg.cfg.d/trial
}

pids() { cat /var/lib/shoal/run/control.pid /var/lib/shoal/run/data.pid; }

installation() {
  cd "$SHOAL_VM_FILES"
  while read -r command; do
    step "the guide: $command"
    sh -c "$command" </dev/null || die "$command"
  done <guide
  check test "$(stat -c %G $socket)" = shoal

  step "a mounted volume"
  shoal volume create db0 --size 64MiB
  shoal mount db0 /srv/db0 --mkfs ext4 --persist
  systemctl show -p After srv-db0.mount | check grep -q remote-fs-pre.target

  step "the udev rule is active, and logs no failure"
  new_volume parts 16 ublk
  printf ',4M\n,\n' | sfdisk -q /dev/shoal/parts
  eventually test -e /dev/shoal/parts-part2
  echo , | sfdisk -q /dev/shoal/parts
  eventually test ! -e /dev/shoal/parts-part2
  udevadm settle
  check has_mib /dev/shoal/parts-part1 15
  journalctl -q -u systemd-udevd >/run/udev.log
  refused grep partx /run/udev.log
  check curl -sSf -X DELETE --unix-socket $socket http://shoal/v1/devices/parts

  step "an upgrade restarts nothing, and a removal is refused"
  before=$(pids)
  dpkg -i ./shoal_*.deb >/run/upgrade.log
  check grep 'still running the previous version' /run/upgrade.log
  refused dpkg -r shoal
  check grep 'db0 is attached' /run/refused.log
  check test "$(pids)" = "$before"
  dd if=/dev/zero of=/srv/db0/direct bs=64k count=4 oflag=direct status=none
  # The data is deliberately not synced.
  seq 100000 >/srv/db0/numbers
}

after_reboot() {
  step "the volume is mounted again"
  eventually mountpoint /srv/db0
  seq 100000 | check cmp - /srv/db0/numbers

  step "a purge stops the daemon and keeps the peer's directory"
  shoal umount /srv/db0
  dpkg --purge shoal
  refused systemctl is-active shoal
  check test ! -e /usr/lib/shoal -a -e /var/lib/shoal/identity.key
}

run_machine "$@"
