# Shared by the guest scripts that test mounts and container engines against complete peers.
# SHOAL_VM_PROGRAM: a directory with bin/shoal, as packed. SHOAL_VM_CLUSTER: a directory with
# peers.tar. SHOAL_VM_ENGINES: the unpacked Debian packages of the engines, if any are needed.
. "$SHOAL_ROOT/test/vm/scripts/common.sh"

cluster=$SHOAL_VM_CLUSTER
# Each poll starts programs, which takes CPU time from the peers.
poll_seconds=2
# Under emulation, a busy peer would otherwise be taken for dead.
export SHOAL_DATA_LEASE=30s SHOAL_GOSSIP_ENABLED=false
export SHOAL_SERVER=unix:$cluster/p1/run/shoal.sock

show_failure() { tail -n 12 /run/*.log "$cluster"/p?/log/data.log | cut -c 1-400; }

shoal() { "$SHOAL_VM_PROGRAM/bin/shoal" "$@"; }

# api PEER PATH [JSON]: one request, which is much faster here than starting the command line.
api() {
  curl -sSf --unix-socket "$cluster/$1/run/shoal.sock" "http://shoal$2" \
    ${3:+-H content-type:application/json -d "$3"}
}

# is_released VOLUME: no peer has it attached.
is_released() { api p1 "/v1/volumes/$1" | grep -q '"attached":null'; }
expect_released() { until_true 120 is_released "$1" || die "$1 is still attached"; }

# expect TEXT COMMAND...: the command must succeed and print exactly TEXT.
expect() {
  wanted=$1; shift
  found=$("$@") || die "$* failed"
  [ "$found" = "$wanted" ] || die "$* printed: $found"
}

# refused_with TEXT COMMAND...: the command must fail and print TEXT.
refused_with() {
  wanted=$1; shift
  refused "$@"
  grep -q "$wanted" /run/refused.log || die "$* did not print: $wanted"
}

has_ublk() { modinfo ublk_drv >/dev/null 2>&1; }

# The peers share one machine, so each has directories of its own for its links and its plugin.
plugin_of() { echo "/run/plugins-$1/shoal.sock"; }
start_control() {
  SHOAL_DEVICE_LINK_DIR=/dev/shoal-$1 SHOAL_DOCKER_SOCKET=$(plugin_of "$1") \
    "$SHOAL_VM_PROGRAM/bin/shoal" daemon run --dir "$cluster/$1" </dev/null >>"/run/$1.log" 2>&1 &
}
kill_process() { kill -9 "$(sed 's/[^0-9].*//' "$cluster/$1/run/$2.pid" | head -n 1)"; }
is_healthy() { api "$1" /v1/volumes | grep -q '"state":"ok"'; }
await_peer() { until_true 900 is_healthy "$1" || die "$1 does not become healthy"; }

# Starts the peers, installs the engines, and builds a minimal root file system in /run/image.
bring_up() {
  modprobe xfs
  ! has_ublk || modprobe ublk_drv
  mount -t cgroup2 cgroup2 /sys/fs/cgroup
  # The cluster state holds absolute paths, so the cluster must lie where it was created.
  cp "$cluster/peers.tar" /run/
  mount -t tmpfs -o size=80% tmpfs "$cluster"
  tar -xSf /run/peers.tar -C "$cluster"
  if [ -n "${SHOAL_VM_ENGINES:-}" ]; then
    mount -t overlay -o "lowerdir=$SHOAL_VM_ENGINES/usr:/usr" overlay /usr
    mount --bind "$SHOAL_VM_KERNEL/lib/modules" /lib/modules
    cp -an "$SHOAL_VM_ENGINES/etc" /
  fi
  mkdir -p /var/lib/lxc
  for peer in "$cluster"/p?; do start_control "${peer##*/}"; done
  mkdir -p /run/image/bin /run/image/proc /run/image/dev /run/image/sys /run/image/d
  cp /bin/busybox /run/image/bin/
  for tool in sh cat sleep stat sync; do ln -s busybox "/run/image/bin/$tool"; done
  echo seed >/run/image/d/seed
  chown 70:70 /run/image/d
  tar -C /run/image -cf /run/image.tar .
  for peer in "$cluster"/p?; do await_peer "${peer##*/}"; done
}
