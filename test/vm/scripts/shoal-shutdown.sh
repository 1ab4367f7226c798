# Shuts a machine down while the only disk of its mounted volumes is missing, as if the other servers had been
# switched off first. The blocked I/O must fail within 30 s, and the next boot must find the synced data.
# SHOAL_VM_PROGRAM is a directory with the packaged bin/shoal.
. "$SHOAL_ROOT/test/vm/scripts/systemd-lib.sh"

install_all() {
  ln -sf "$SHOAL_VM_PROGRAM/bin/shoal" /usr/local/bin/shoal
  cp "$SHOAL_ROOT/systemd/"*.service $units
  cp "$SHOAL_ROOT/systemd/"*.rules /etc/udev/rules.d/
  systemctl --root=/ -q enable shoal remote-fs.target
}

blocked_shutdown() {
  step "a ublk device and an nbd device in /etc/fstab, with synced and unsynced data"
  shoal cluster init --name last --disk /dev/nvme1n1
  for via in ublk nbd; do
    new_volume "by-$via" 32 $via
    mkfs.ext4 -q -E nodiscard "/dev/shoal/by-$via"
    mkdir -p /srv/$via
    echo "/dev/shoal/by-$via /srv/$via ext4 _netdev 0 0" >>/etc/fstab
  done
  systemctl daemon-reload
  systemctl start srv-ublk.mount srv-nbd.mount
  for via in ublk nbd; do seq 100000 >/srv/$via/synced; done
  sync

  step "the disk disappears"
  echo 1 >/sys/block/nvme1n1/device/device/remove
  for via in ublk nbd; do seq 100000 >/srv/$via/unsynced; done
  ticks >/run/shutdown-began
}

next_boot() {
  for via in ublk nbd; do
    eventually mountpoint /srv/$via
    seq 100000 | cmp - /srv/$via/synced || die "synced data was lost"
    check dd if=/dev/zero of=/srv/$via/new bs=4k count=1 conv=fsync status=none
  done
}

# Adds the time limit to the checks after every shutdown. The unmount begins a few seconds into the shutdown.
if [ "${2:-}" = down ] && [ -e /run/shutdown-began ]; then
  seconds=$((($(ticks) - $(cat /run/shutdown-began)) / 100))
  echo "the shutdown took $seconds s"
  [ $seconds -le 45 ] || die "the blocked volumes have delayed the shutdown"
fi

run_machine "$@"
