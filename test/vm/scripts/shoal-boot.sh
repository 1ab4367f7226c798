# Reboots a machine with file systems on volumes, using the unit and the udev rule in systemd/. No
# write may be lost, shutdown must not hit a timeout, and the entries of /etc/fstab must be mounted
# again. systemd runs as init of a PID namespace, so the kernel keeps running; the script removes
# the devices between the boots, as a real reboot would.
# SHOAL_VM_PROGRAM is a directory with the packaged bin/shoal. SHOAL_VM_UDEV is Debian's udev
# package.
. "$SHOAL_ROOT/test/vm/scripts/common.sh"

show_failure() {
  tail -n 40 /var/lib/shoal/log/* /run/boot.log
  cat /run/trial.log
}

install_all() {
  dpkg-deb --fsys-tarfile "$SHOAL_VM_UDEV" | tar -x -C / --keep-directory-symlink
  cp -a "$SHOAL_VM_PROGRAM" /opt/shoal
  # Booting cleans /tmp, which would otherwise delete the host's files one by one in the overlay.
  mount -t tmpfs tmpfs /tmp
  ln -s /opt/shoal/bin/shoal /usr/local/bin/shoal
  cp "$SHOAL_ROOT/systemd/shoal.service" /etc/systemd/system/
  cp "$SHOAL_ROOT/systemd/60-shoal.rules" /etc/udev/rules.d/
  # Under emulation, the daemon takes about a minute to start.
  mkdir /etc/systemd/system/shoal.service.d
  printf '[Service]\nTimeoutStartSec=900\n' >/etc/systemd/system/shoal.service.d/slow.conf
  : >/etc/fstab
  # binfmt_misc does not work in a PID namespace.
  ln -s /dev/null /etc/systemd/system/proc-sys-fs-binfmt_misc.automount
  ln -s /dev/null /etc/systemd/system/systemd-binfmt.service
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
Wants=shoal.service remote-fs.target trial.service
After=basic.target
END
}

# Runs systemd from boot until shutdown.
boot() {
  : >/run/trial.log
  tail -f /run/trial.log &
  shown_by=$!
  unshare --pid --fork --mount-proc /lib/systemd/systemd --unit=trial.target \
    --log-target=console >/run/boot.log 2>&1 </dev/null || true
  kill $shown_by
  grep -q 'trial passed' /run/trial.log || die "the trial did not finish"
}

modprobe ublk_drv
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mount -t tmpfs tmpfs /var/lib/shoal 2>/dev/null || { mkdir /var/lib/shoal; mount -t tmpfs tmpfs /var/lib/shoal; }
install_all

step "the first boot: two volumes, one in /etc/fstab and one mounted by hand"
cat >/run/trial <<'END'
shoal cluster init --name boot
shoal disk add /var/lib/shoal/d0 --size 1GiB
shoal policy create default --copies 1
for name in db hand; do
  shoal volume create $name --size 128MiB
  shoal attach $name
  mkfs.ext4 -q /dev/shoal/$name
  mkdir -p /srv/$name
done
# An emulated peer needs longer than the 90 s for which systemd waits.
echo '/dev/shoal/db /srv/db ext4 _netdev,x-systemd.device-timeout=900 0 0' >/etc/fstab
systemctl daemon-reload
systemctl start srv-db.mount
mount /dev/shoal/hand /srv/hand
# The data is deliberately not synced.
for name in db hand; do seq 1000000 >/srv/$name/numbers; done
cat /proc/uptime >/run/down
echo trial passed
END
boot
read -r down rest </run/down
read -r now rest </proc/uptime
took=$((${now%.*} - ${down%.*}))
echo "down in $took s"
grep -E 'Failed|timed out|Timed out' /run/boot.log && die "something failed"
# A shutdown that waits for an unserved device ends only after systemd's timeout of 90 s.
[ $took -lt 90 ] || die "the shutdown took $took s"

step "remove the devices, as a reboot would"
# The device records remain, as if nothing had been detached.
devices=/var/lib/shoal/run/devices
cp -a $devices /run/devices
for device in /dev/ublkb*; do shoal detach "$device" --force; done
rm -rf $devices /dev/shoal
cp -a /run/devices $devices

step "the second boot: the file system is mounted automatically and has all data"
cat >/run/trial <<'END'
mountpoint /srv/db
seq 1000000 | cmp - /srv/db/numbers
until [ -e /dev/shoal/hand ]; do sleep 1; done
mount /dev/shoal/hand /srv/hand
seq 1000000 | cmp - /srv/hand/numbers
echo trial passed
END
boot
no_io_errors
step "done"
