# Mounts snapshots and a backup of mounted volumes, on a complete peer with udev. SHOAL_VM_PROGRAM is
# a directory with the packaged bin/shoal, and SHOAL_VM_FILES one with Debian's udev and dmsetup.
# shellcheck shell=sh
. "$SHOAL_ROOT/test/vm/scripts/daemon-lib.sh"
PATH=$SHOAL_VM_PROGRAM/bin:$PATH

show_failure() {
  dmesg | tail -n 20
  ls -lR /dev/disk /dev/mapper || true
  show_daemon
}

# owns_links VOLUME: the links of its file system lead to the volume.
owns_links() {
  udevadm settle
  device=$(realpath "/dev/shoal/$1")
  for link in "by-uuid/$(blkid -p -o value -s UUID "$device")" "by-label/$1"; do
    check test "$(realpath "/dev/disk/$link")" = "$device"
  done
  # A second claim would win at the next event.
  check test "$(udevadm info --export-db | grep -c "^S: disk/by-label/$1\$")" = 1
}
has_no_overlay() { [ -z "$(find /sys/block/ -maxdepth 1 -name 'dm-*')$(losetup --list)" ]; }

step "a peer with udev"
tar -xf "$SHOAL_VM_FILES/packages.tar" -C / --keep-directory-symlink
cp "$SHOAL_ROOT/systemd/59-shoal.rules" /lib/udev/rules.d/
echo 'options nbd nbds_max=0' >/etc/modprobe.d/nbd.conf
# The kernel of this guest cannot load modules by itself, and udevadm takes the guest for a chroot.
modprobe -a loop dm-snapshot fuse xfs
export SYSTEMD_IGNORE_CHROOT=1
/lib/systemd/systemd-udevd --daemon
mkdir -p /var/lib/shoal
mount -t tmpfs tmpfs /var/lib/shoal
export SHOAL_PEER_NAME=p1 SHOAL_DATA_LEASE=20s SHOAL_GOSSIP_ENABLED=false
shoal daemon run </dev/null >/run/daemon.log 2>&1 &
eventually post_quietly cluster/init '{}'
post disks '{"path":"/var/lib/shoal/d0","size":805306368}'

for type in ext4 xfs; do
  step "a snapshot of $type has a file that only its journal knows"
  new_volume $type 320 ublk
  case $type in
    ext4) mkfs.ext4 -q -L ext4 -b 4096 -E nodiscard,assume_storage_prezeroed=1 /dev/shoal/ext4 ;;
    xfs) mkfs.xfs -q -L xfs -K /dev/shoal/xfs ;;
  esac
  udevadm trigger --settle "$(realpath /dev/shoal/$type)"
  mkdir /mnt/$type
  mount /dev/shoal/$type /mnt/$type
  seq 10000 >/mnt/$type/numbers
  sync /mnt/$type/numbers /mnt/$type
  eventually post_quietly snapshots "{\"snapshots\":[\"$type@s\"]}"
  check shoal mount $type@s /mnt/copy
  seq 10000 | check cmp - /mnt/copy/numbers
  refused touch /mnt/copy/new
  refused has_no_overlay
  owns_links $type
  if [ $type = ext4 ]; then
    step "a second mount shares the overlay, and outlasts the first"
    check shoal mount ext4@s /mnt/second
    check shoal umount /mnt/copy
    seq 10000 | check cmp - /mnt/second/numbers
    check shoal umount /mnt/second
    check test ! -e /dev/shoal/ext4@s
  else
    step "a plain umount removes the overlay too"
    check umount /mnt/copy
  fi
  eventually has_no_overlay
done

step "a mounted backup takes no links"
mkdir /var/lib/shoal/backups
check shoal backup target add local file:///var/lib/shoal/backups --no-encrypt
check shoal backup create ext4 --to local --wait
check shoal mount local/ext4 /mnt/copy
seq 10000 | check cmp - /mnt/copy/numbers
owns_links ext4
step "done"
