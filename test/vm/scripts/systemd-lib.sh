# Functions for the guest scripts that run under systemd, on a machine of test/vm/machine.ts. Such a
# script defines `install_all` and one function for each boot, called a trial, and ends with
# `run_machine "$@"`. It runs three times per boot: before systemd starts, as a service, and as the
# last step of the shutdown.
. "$SHOAL_ROOT/test/vm/scripts/daemon-lib.sh"

units=/etc/systemd/system
# The progress messages show the time since the boot, as the journal does.
begin=0

# A trap shows the diagnostics, also after a command that fails without a check.
show_failure() { :; }
show_diagnostics() {
  show_daemon
  ls -lR /dev/shoal /dev/disk || true
  systemctl list-jobs || true
  lsblk || true
}

# Turns the host's root file system into a machine that starts only what the test needs.
prepare_machine() {
  tar -xf "$SHOAL_VM_FILES/packages.tar" -C / --keep-directory-symlink
  # The host may be a container.
  rm -rf /.dockerenv /usr/sbin/policy-rc.d /var/lib/shoal ${units:?}/*
  : >/etc/fstab
  # These are slow under emulation. systemd-tmpfiles-setup would also delete the test's files in /tmp.
  for unit in getty.target timers.target ldconfig.service modprobe@.service dev-hugepages.mount \
    dev-mqueue.mount sys-fs-fuse-connections.mount sys-kernel-config.mount sys-kernel-debug.mount \
    sys-kernel-tracing.mount; do
    ln -s /dev/null $units/$unit
  done
  for name in binfmt hwdb-update journal-catalog-update journal-flush logind random-seed sysctl \
    sysusers tmpfiles-setup update-utmp update-utmp-runlevel user-sessions; do
    ln -s /dev/null $units/systemd-$name.service
  done
  find /lib/systemd/system-generators ! -type d ! -name '*fstab*' ! -name '*cryptsetup*' -delete
  mkdir -p $units/systemd-udev-trigger.service.d $units/multi-user.target.wants \
    /etc/modprobe.d /var/lib/shoal
  printf '[Service]\nExecStart=\nExecStart=udevadm trigger --action=add --subsystem-match=block\n' \
    >$units/systemd-udev-trigger.service.d/disks.conf
  echo 'options nbd nbds_max=0' >/etc/modprobe.d/nbd.conf
  printf '[peer]\nname = "p1"\n[data]\nlease = "20s"\n' >/var/lib/shoal/shoal.toml
  printf '[Journal]\nStorage=volatile\nReadKMsg=no\nForwardToConsole=yes\nTTYPath=/dev/ttyS1\n' \
    >/etc/systemd/journald.conf
  cat >$units/trial.service <<'END'
[Unit]
After=shoal.service
SuccessAction=poweroff
FailureAction=poweroff
[Service]
ExecStart=/bin/sh /run/trial up
END
  ln -s ../trial.service $units/multi-user.target.wants/
  mkdir -p /lib/systemd/system-shutdown
  printf '#!/bin/sh\nsh /run/trial down\necho shoal-vm-exit:$? >/dev/ttyS1\nsleep 1\n' \
    >/lib/systemd/system-shutdown/trial
  chmod +x /lib/systemd/system-shutdown/trial
}

# Runs after all services have stopped. A wait for an unserved device ends in one of systemd's timeouts.
check_shutdown() {
  [ -e /run/passed ] || die "the trial did not pass"
  journalctl -q -o cat _PID=1 >/run/boot.log
  check grep -q 'Stopped shoal.service' /run/boot.log
  ! grep -iE 'failed|timed out' /run/boot.log || die "a unit failed"
  refused ls /dev/ublkb*
  refused grep -s shoal /sys/block/nbd*/backend
  step "the shutdown is complete"
}

# Ends a trial successfully, but without a shutdown.
cut_power() {
  printf 'shoal-vm-exit:0\n'
  sleep 1
  echo b >/proc/sysrq-trigger
}

run_machine() {
  case ${2:-} in
    up)
      trap '[ -e /run/passed ] || show_diagnostics' EXIT
      "$1"
      no_io_errors
      touch /run/passed
      step "shutting down"
      ;;
    down) check_shutdown ;;
    *)
      [ -e $units/trial.service ] || { prepare_machine; install_all; }
      # systemd would try to unmount this while udev is still using it.
      umount /lib/modules
      ln -sf "$SHOAL_VM_KERNEL/lib/modules/"* /lib/modules/
      { export -p; echo "exec sh '$0' $1 \$1 >/dev/ttyS1 2>&1"; } >/run/trial
      ln -s /lib/systemd/systemd /run/init
      ;;
  esac
}
