# Installs the Debian package on a systemd machine with the commands of the installation guide,
# upgrades it under a mounted volume, reboots, and removes it. systemd runs as init of a PID
# namespace, so the kernel keeps running across the reboot.
# SHOAL_VM_PACKAGES is a directory with the package, Debian's udev package, and the guide's commands
# in the file `guide`.
. "$SHOAL_ROOT/test/vm/scripts/common.sh"

show_failure() { tail -n 40 /var/lib/shoal/log/* /run/boot.log; }

prepare_machine() {
  cp -r "$SHOAL_VM_PACKAGES" /root/packages
  dpkg-deb --fsys-tarfile /root/packages/udev_*.deb | tar -x -C / --keep-directory-symlink
  # Booting cleans /tmp, and APT and man-db would spend minutes on the host's indexes.
  mkdir -p /var/lib/shoal
  for dir in /tmp /var/lib/shoal /var/lib/apt/lists /var/cache/apt /etc/apt/apt.conf.d; do
    mount -t tmpfs tmpfs $dir
  done
  mkdir -p /var/lib/apt/lists/partial /var/cache/apt/archives/partial
  # The second file keeps packages from starting services in a container image.
  rm -f /var/lib/man-db/auto-update /usr/sbin/policy-rc.d
  echo 'APT::Get::Assume-Yes "true"; Dpkg::Use-Pty "false";' >/etc/apt/apt.conf.d/trial
  : >/etc/fstab
  # Under emulation, the daemon takes minutes to start.
  printf 'DefaultTimeoutStartSec=900\nDefaultDeviceTimeoutSec=900\n' >>/etc/systemd/system.conf
  printf '[peer]\nname = "p1"\n[data]\nlease = "10s"\n' >/var/lib/shoal/shoal.toml
  # binfmt_misc does not work in a PID namespace.
  ln -s /dev/null /etc/systemd/system/proc-sys-fs-binfmt_misc.automount
  ln -s /dev/null /etc/systemd/system/systemd-binfmt.service
  cat >/etc/systemd/system/trial.service <<'END'
[Unit]
After=shoal.service remote-fs.target
[Service]
Type=oneshot
WorkingDirectory=/root/packages
ExecStart=/bin/sh -ex /run/trial
ExecStopPost=/usr/bin/systemctl reboot
TimeoutStartSec=infinity
StandardOutput=append:/run/trial.log
StandardError=inherit
END
  # multi-user.target would also start the services of the host.
  cat >/etc/systemd/system/trial.target <<'END'
[Unit]
Requires=basic.target
Wants=shoal.service remote-fs.target trial.service
After=basic.target
END
}

# Runs systemd from boot until shutdown, with the commands on standard input in between.
boot() {
  { cat; echo 'echo trial passed'; } >/run/trial
  : >/run/trial.log
  tail -f /run/trial.log &
  shown_by=$!
  unshare --pid --fork --mount-proc /lib/systemd/systemd --unit=trial.target \
    --log-target=console >/run/boot.log 2>&1 </dev/null || true
  kill $shown_by
  grep -q '^trial passed' /run/trial.log || die "the trial did not finish"
}

modprobe ublk_drv
mount -t cgroup2 cgroup2 /sys/fs/cgroup
prepare_machine

step "the first boot: the guide, a mounted volume, and an upgrade"
boot <<'END'
. ./guide
test -L /etc/systemd/system/multi-user.target.wants/shoal.service
test "$(stat -c %G /var/lib/shoal/run/shoal.sock)" = shoal
shoal volume create db0 --size 64MiB
shoal mount db0 /srv/db0 --mkfs ext4 --persist
cat /var/lib/shoal/run/control.pid /var/lib/shoal/run/data.pid >/run/pids
dpkg -i ./shoal_*.deb | grep 'still running the previous version'
dpkg -r shoal 2>&1 | grep 'db0 is attached'
cat /var/lib/shoal/run/control.pid /var/lib/shoal/run/data.pid | cmp - /run/pids
dd if=/dev/zero of=/srv/db0/direct bs=64k count=4 oflag=direct status=none
# The data is deliberately not synced.
seq 100000 >/srv/db0/numbers
END
no_io_errors
# Clear what a real reboot would clear.
for device in /dev/ublkb*; do [ ! -e "$device" ] || shoal detach "$device" --force; done
rm -rf /run/udev /dev/disk /dev/shoal

step "the second boot: the volume is mounted again, and a purge keeps the peer's directory"
boot <<'END'
timeout 600 sh -c 'until mountpoint -q /srv/db0; do sleep 1; done'
seq 100000 | cmp - /srv/db0/numbers
shoal umount /srv/db0
dpkg --purge shoal
test "$(systemctl is-active shoal)" != active
test ! -e /usr/lib/shoal -a -e /var/lib/shoal/identity.key
END
step "done"
