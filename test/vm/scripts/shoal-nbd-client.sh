# Connects nbd-client, which hands its connection to the kernel and exits, to an export of a complete
# peer. SHOAL_VM_PROGRAM is a directory with the packaged bin/shoal, and SHOAL_VM_PACKAGES one with nbd-client.
# shellcheck shell=sh
. "$SHOAL_ROOT/test/vm/scripts/daemon-lib.sh"
PATH=$SHOAL_VM_PROGRAM/bin:$SHOAL_VM_PACKAGES/usr/sbin:$SHOAL_VM_PACKAGES/sbin:$PATH
export LD_LIBRARY_PATH="$SHOAL_VM_PACKAGES/lib/x86_64-linux-gnu:$SHOAL_VM_PACKAGES/usr/lib/x86_64-linux-gnu"

show_failure() {
  cat /run/refused.log || true
  show_daemon
}

connect() { nbd-client -unix "$path" "$1" -name "$name"; }
write_to() { dd if="$2" of="$1" bs=4k count=1 oflag=direct conv=fsync status=none; }
has_content() { dd if="$1" bs=4k count=1 iflag=direct status=none | cmp - "$2"; }

step "a peer with an export"
modprobe nbd nbds_max=3
mkdir -p /var/lib/shoal
mount -t tmpfs tmpfs /var/lib/shoal
export SHOAL_PEER_NAME=p1 SHOAL_DATA_LEASE=20s SHOAL_GOSSIP_ENABLED=false
shoal daemon run </dev/null >/run/daemon.log 2>&1 &
until_true 300 post_quietly cluster/init '{}' || die "the daemon has not started"
post disks '{"path":"/var/lib/shoal/d0","size":268435456}'
eventually post_quietly volumes '{"name":"db","size":16777216}'
eventually post_quietly exports '{"volume":"db"}'
name=$(sed 's|.*nbd+unix:///\([^?]*\)?.*|\1|' /run/reply)
path=$(sed 's|.*?socket=\([^"]*\)".*|\1|' /run/reply)
for file in first second; do head -c 4k /dev/urandom >/run/$file; done

step "the kernel writes after nbd-client has exited"
check connect /dev/nbd0
refused pidof nbd-client
check write_to /dev/nbd0 /run/first

step "a second client only reads"
check connect /dev/nbd1
refused write_to /dev/nbd1 /run/second
check has_content /dev/nbd1 /run/first
check nbd-client -d /dev/nbd1

step "another client writes once the first has disconnected"
check nbd-client -d /dev/nbd0
check connect /dev/nbd2
check write_to /dev/nbd2 /run/second
check has_content /dev/nbd2 /run/second
