# One server of test/vm/services/database.long.test.ts. It boots systemd with Shoal's own units, and then runs
# each line from the third serial port as a script. SHOAL_VM_NUMBER is the number of the server.
. "$SHOAL_ROOT/test/vm/scripts/systemd-lib.sh"

install_all() {
  ln -sf "$SHOAL_VM_PROGRAM/bin/shoal" /usr/local/bin/shoal
  cp "$SHOAL_ROOT/systemd/"*.service $units
  cp "$SHOAL_ROOT/systemd/"*.rules /etc/udev/rules.d/
  echo "n$SHOAL_VM_NUMBER" >/etc/hostname
  # An emulated peer would often miss the default lease. The other times of a fail-over scale with it.
  rm /var/lib/shoal/shoal.toml
  mkdir -p /etc/shoal
  printf '[data]\nlease = "6s"\nio_threads = 1\npoll_us = 0\nmemory = "128MiB"\n' >/etc/shoal/shoal.toml
  # The clocks of two guests cannot be paced, and under emulation the daemon can take minutes to start.
  mkdir -p $units/service.d
  printf '[Service]\nTimeoutSec=600\nWatchdogSec=0\n' >$units/service.d/slow.conf
  # The test parses what arrives on the serial port, so the journal has a console of its own.
  sed -i 's/ttyS1/hvc0/' /etc/systemd/journald.conf
  mv /var/lib/postgresql/15/main /var/lib/unused
  mv "$SHOAL_VM_FILES/main" /var/lib/postgresql/15/
  printf '%s\n' 'ssl = off' 'autovacuum = off' 'shared_buffers = 8MB' 'recovery_init_sync_method = syncfs' \
    >/etc/postgresql/15/main/conf.d/emulation.conf
  systemctl --root=/ -q enable shoal
}

serve() {
  mkdir -p /run/lock
  dmesg --follow-new --color=never >/dev/hvc0 &
  tail -q -n 0 -s 10 -F /var/lib/shoal/log/data.log >/dev/hvc0 2>/dev/null &
  stty -F /dev/ttyS2 raw -echo clocal
  exec 3</dev/ttyS2
  echo shoal-vm-done:0
  set +e
  while IFS= read -r line <&3; do
    (set -e; eval "$(printf '%b' "$line")") </dev/null >/run/output 2>&1 3<&-
    code=$?
    cat /run/output
    echo "shoal-vm-done:$code"
  done
}

if [ $# = 1 ]; then
  modprobe -a virtio_net virtio_rng nvme
  ip address add "10.0.0.$SHOAL_VM_NUMBER/24" dev eth0
  ip link set eth0 up
fi
run_machine serve "${2:-}"
