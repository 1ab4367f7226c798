# A server of test/vm/services that boots systemd with Shoal's own units, and then runs each line from the
# third serial port as a script. It takes the variables of cluster-node.sh, and SHOAL_VM_NUMBER, its number.
. "$SHOAL_ROOT/test/vm/scripts/systemd-lib.sh"
. "$SHOAL_VM_FUNCTIONS"

address=10.77.0.1$SHOAL_VM_NUMBER

# Replaces paths by copies. If the guest changes one of the host's files in place, the overlay records a
# handle of virtiofs, which can name another file in the next boot. Opening the file then fails with ESTALE.
unlink_from_host() {
  for path in "$@"; do cp -a "$path" "$path.new"; rm -r "$path"; mv "$path.new" "$path"; done
}

install_all() {
  cp -an "$SHOAL_VM_PACKAGES/etc" "$SHOAL_VM_PACKAGES/var" /
  ln -sf "$SHOAL_VM_PROGRAM/bin/shoal" /usr/local/bin/shoal
  cp "$SHOAL_ROOT/systemd/"*.service $units
  cp "$SHOAL_ROOT/systemd/"*.rules /etc/udev/rules.d/
  echo "n$SHOAL_VM_NUMBER" >/etc/hostname
  cat >/var/lib/shoal/shoal.toml <<END
[net]
listen = "$address:7440"
[gossip]
enabled = false
[data]
lease = "$SHOAL_DATA_LEASE"
io_threads = 1
poll_us = 0
memory = "128MiB"
END
  # The clocks of two peers cannot be paced, and under emulation the daemon can take minutes to start.
  mkdir -p $units/service.d
  printf '[Service]\nTimeoutSec=600\nWatchdogSec=0\n' >$units/service.d/slow.conf
  systemctl --root=/ -q enable shoal
  unlink_from_host /etc/hostname /etc/fstab /etc/systemd/journald.conf /etc/postgresql /var/log/postgresql
}

serve() {
  mkdir -p /run/lock
  dmesg --follow-new --color=never &
  perl "$SHOAL_ROOT/test/vm/services/report-programs.pl" &
  stty -F /dev/ttyS2 raw -echo clocal
  exec 3</dev/ttyS2
  echo shoal-vm-done:0
  set +e
  while IFS= read -r line <&3; do
    step "$(printf '%.100s' "${line%%\\n*}")"
    (set -e; eval "$(printf '%b' "$line")") </dev/null 3<&-
    code=$?
    [ $code = 0 ] || show_daemon
    echo "shoal-vm-done:$code"
  done
}

run_machine serve "${2:-}"
# The rest runs only before systemd starts.
[ $# = 1 ] || exit 0
mount -t overlay -o "lowerdir=/usr:$SHOAL_VM_PACKAGES/usr" overlay /usr
modprobe -a virtio_net virtio_rng
ip address add "$address/24" dev eth0
ip link set eth0 up
