# Uses the default iSCSI and NVMe exports of a complete peer from its own kernel, and attaches volumes under
# udev. SHOAL_VM_PROGRAM is a directory with the packaged bin/shoal, and SHOAL_VM_PACKAGES one with the
# unpacked Debian packages. Each step runs even if an earlier one has failed.
# shellcheck shell=sh
. "$SHOAL_ROOT/test/vm/scripts/daemon-lib.sh"
PATH=$SHOAL_VM_PROGRAM/bin:$PATH
iqn=iqn.2026-01.test:guest
nqn=nqn.2014-08.org.nvmexpress:uuid:0a1b2c3d-0000-4000-8000-000000000001
nvmet=/sys/kernel/config/nvmet
hang_guard=90

show_failure() {
  cat /run/refused.log || true
  dmesg | tail -n 20
  show_daemon
}

# field NAME: prints a string of the last reply.
field() { sed "s|.*\"$1\":\"\([^\"]*\)\".*|\1|" /run/reply; }
create_volume() { post volumes "{\"name\":\"$1\",\"size\":$((16 << 20))}"; }
detach() { check curl -sSf -o /dev/null -X DELETE --unix-socket $socket "http://shoal/v1/devices/$1"; }
is_same_device() { [ "$(realpath "$1")" = "$(realpath "$2")" ]; }

round_trip() {
  head -c 64k /dev/urandom >/run/data
  check dd if=/run/data of="$1" bs=64k oflag=direct status=none
  dd if="$1" bs=64k count=1 iflag=direct status=none | cmp - /run/data || die "$1 has other data"
}

start_machine() {
  cp -an "$SHOAL_VM_PACKAGES/etc" /
  mount -t overlay -o "lowerdir=$SHOAL_VM_PACKAGES/usr:/usr" overlay /usr
  mount --bind "$SHOAL_VM_KERNEL/lib/modules" /lib/modules
  echo 'options nbd nbds_max=0' >/etc/modprobe.d/nbd.conf
  modprobe -a configfs sd_mod iscsi_tcp nvme-tcp nvmet-tcp raid1 dm_mod loop hmac sha256
  mount -t configfs configfs /sys/kernel/config
  # The other rules start so many programs that the guest would take minutes.
  mkdir -p /run/rules /run/lock /var/lib/shoal
  cp /lib/udev/rules.d/60-persistent-storage.rules /lib/udev/rules.d/64-md-raid-assembly.rules \
    "$SHOAL_ROOT/systemd/59-shoal.rules" /run/rules
  mount --bind /run/rules /lib/udev/rules.d
  export SYSTEMD_IGNORE_CHROOT=1
  /lib/systemd/systemd-udevd --daemon --resolve-names=never
  mount -t tmpfs tmpfs /var/lib/shoal
  export SHOAL_PEER_NAME=p1 SHOAL_DATA_LEASE=20s SHOAL_GOSSIP_ENABLED=false
  shoal daemon run </dev/null >/run/daemon.log 2>&1 &
  until_true 300 post_quietly cluster/init '{}' || die "the daemon has not started"
  post disks '{"path":"/var/lib/shoal/d0","size":536870912}'
}

nvme_connect() {
  nvme connect -t tcp -a "${nvme_address-127.0.0.1}" -s "${nvme_port-4420}" -n "$subsystem" \
    --hostnqn "$nqn" --hostid 0a1b2c3d-0000-4000-8000-000000000001 "$@"
}
nvme_disk() { find /dev -name 'nvme*n1' | grep .; }

# uses_nvme OPTION...: connects, writes and disconnects.
uses_nvme() {
  eventually nvme_connect "$@"
  eventually nvme_disk
  round_trip "$(nvme_disk)"
  nvme disconnect -n "$subsystem"
}

nvme_export() {
  step "NVMe admits only the host that proves its key"
  post hosts "{\"name\":\"nv\",\"initiators\":[\"$nqn\"]}"
  key=$(field nvme_key)
  check nvme check-dhchap-key --key "$key"
  create_volume fast
  post nvme/exports '{"volume":"fast","hosts":["nv"],"peers":["p1=127.0.0.1"]}'
  subsystem=$(field nqn)
  uses_nvme --dhchap-secret "$key"
  refused nvme_connect
  refused nvme_connect --dhchap-secret "$(nvme gen-dhchap-key --nqn $nqn)"
  check grep -qxF "$key" $nvmet/hosts/$nqn/dhchap_key
  refused setpriv --reuid=1000 --regid=1000 --clear-groups cat $nvmet/hosts/$nqn/dhchap_key

  step "new keys replace the old one, and can be mutual"
  post hosts/nv/settings '{"chap":"mutual"}'
  uses_nvme --dhchap-secret "$(field nvme_key)" --dhchap-ctrl-secret "$(field nvme_controller_key)"
  refused nvme_connect --dhchap-secret "$key"

  step "the key can be declined"
  post hosts/nv/settings '{"chap":"none"}'
  uses_nvme
}

nvme_forms() {
  step "the kernel's target accepts the longest names, with every allowed character, at an IPv6 address"
  # Linux connects with at most 222 bytes, one less than the specification allows.
  nqn=nqn.2026-01.Test_x:A-b.$(printf '%0199d' 0)
  name=9a.b_c-$(printf '%056d' 0)
  post hosts "{\"name\":\"$name\",\"initiators\":[\"$nqn\"]}"
  key=$(field nvme_key)
  create_volume "$name"
  check ip address add fd00::1/64 dev lo
  post nvme/exports "{\"volume\":\"$name\",\"hosts\":[\"$name\"],\"peers\":[\"p1=fd00::1\"],\"port\":4430}"
  subsystem=$(field nqn)
  nvme_address=fd00::1 nvme_port=4430
  uses_nvme --dhchap-secret "$key"
}

iscsi_export() {
  step "iSCSI admits the host once it has the lines that host create has printed"
  echo "InitiatorName=$iqn" >/etc/iscsi/initiatorname.iscsi
  shoal host create db --initiator $iqn 2>/run/advice
  post iscsi/portals/p1 '{"address":"127.0.0.1:3260"}'
  create_volume lun
  post iscsi/targets '{"volume":"lun","hosts":["db"]}'
  env --default-signal iscsid -f &
  eventually grep -q ISCSIADM /proc/net/unix
  refused iscsiadm -m discovery -t sendtargets -p 127.0.0.1
  sed -n 's/^ *\(.*\.auth\..*\)/\1/p' /run/advice >>/etc/iscsi/iscsid.conf
  check iscsiadm -m discovery -t sendtargets -p 127.0.0.1
  check iscsiadm -m node --login
  eventually test -b /dev/sda
  round_trip /dev/sda

  step "after its logout, the export is deleted and created again"
  check iscsiadm -m node --logout
  check curl -sSf -o /dev/null -X DELETE --unix-socket $socket http://shoal/v1/volumes/lun/export
  post iscsi/targets '{"volume":"lun","hosts":["db"]}'
}

has_type() { udevadm settle && udevadm info "/dev/shoal/$1" | grep -q "ID_FS_TYPE=$2"; }

activation() {
  step "the host activates neither LVM nor RAID unasked"
  new_volume raid 16 ublk
  new_volume lvm 16 ublk
  mdadm -q --create /dev/md7 --run --level 1 --force --raid-devices 1 --metadata 1.2 /dev/shoal/raid
  check mdadm -q --stop /dev/md7
  check pvcreate -q /dev/shoal/lvm
  udevadm settle
  for name in raid lvm; do detach $name && attach $name ublk; done
  refused has_type lvm LVM2_member
  refused grep '^md' /proc/mdstat
  for name in raid lvm; do post volumes/$name/settings '{"activate":true}'; done
  eventually has_type lvm LVM2_member
  eventually grep '^md' /proc/mdstat
}

probe() { udevadm trigger --settle "$(realpath "/dev/shoal/$1")" && udevadm settle; }
leads_to() { is_same_device "/dev/disk/$1" "/dev/shoal/$2" || die "$1 leads to $(readlink "/dev/disk/$1"), not to $2"; }
copy_volume() { check dd if="/dev/shoal/$1" of="/dev/shoal/$2" bs=1M count="${3-1}" oflag=direct status=none; }

# owns_links VOLUME OTHER...: the $links stay with the volume, whichever device has had the last event.
owns_links() {
  for name in "$@"; do
    probe "$name"
    for link in $links; do leads_to "$link" "$1"; done
  done
}

copies() {
  step "an origin that appears after its clone gets the links, and a copy does not take them"
  uuid=0a1b2c3d-0000-4000-8000-000000000002
  links="by-uuid/$uuid by-label/origin"
  new_volume older 16 ublk
  new_volume origin 16 ublk
  mkfs.ext4 -q -L origin -U $uuid /dev/shoal/origin
  post volumes/origin/clones '{"names":["clone"]}'
  detach origin
  attach clone ublk
  owns_links clone
  attach origin ublk
  udevadm settle
  new_volume copy 16 nbd
  copy_volume origin copy
  probe copy
  leads_to "by-uuid/$uuid" origin
  owns_links origin clone copy

  step "nor does a copy in an older volume, or a loop device"
  copy_volume origin older
  loop=$(losetup --find --show --read-only /dev/shoal/origin)
  owns_links origin older
  losetup --detach "$loop"

  step "the links pass on with a detach, and return with the origin"
  detach origin
  udevadm settle
  leads_to "by-uuid/$uuid" clone
  attach origin ublk
  owns_links origin older clone

  step "a copy with a new UUID gets its own link, but not that of the label"
  check mkfs.ext4 -q -F -L origin -U "${uuid%2}3" /dev/shoal/copy
  probe copy
  leads_to "by-uuid/${uuid%2}3" copy
  leads_to by-label/origin origin
}

partition_copies() {
  step "the partitions of a copy do not take the links of their origins"
  uuid=0a1b2c3d-0000-4000-8000-000000000004
  links="by-uuid/$uuid by-partuuid/$uuid by-partlabel/data"
  new_volume spare 4 ublk
  new_volume parted 4 ublk
  echo "start=2048, size=4096, uuid=$uuid, name=data" | check sfdisk -q --label gpt --no-tell-kernel /dev/shoal/parted
  probe parted
  check mkfs.ext4 -q -U $uuid /dev/shoal/parted-part1
  owns_links parted-part1
  copy_volume parted spare 4
  probe spare
  owns_links parted-part1 spare-part1
}

# run_container NAME RULE: starts a container that may create device files, and use the devices of the rule.
run_container() {
  mkdir -p "/run/bundles/$1"
  cat >"/run/bundles/$1/config.json" <<END
{"ociVersion": "1.0.2", "root": {"path": "/run/bundles/root"},
 "process": {"args": ["sleep", "900"], "cwd": "/", "env": ["PATH=/usr/bin"], "user": {"uid": 0, "gid": 0},
  "capabilities": {"bounding": ["CAP_MKNOD"], "effective": ["CAP_MKNOD"], "permitted": ["CAP_MKNOD"]}},
 "mounts": [{"destination": "/dev", "type": "tmpfs", "source": "tmpfs"},
  {"destination": "/proc", "type": "proc", "source": "proc"},
  {"destination": "/usr", "type": "bind", "source": "/usr", "options": ["bind"]}],
 "linux": {"namespaces": [{"type": "mount"}], "cgroupsPath": "/$1",
  "resources": {"devices": [{"allow": false, "access": "rwm"}, {"allow": true, "access": "rwm", $2}]}}}
END
  crun run --detach --no-pivot --bundle "/run/bundles/$1" "$1" || die "$1 has not started"
}

# reads CONTAINER FILE: creates a file for the device $major:$minor in the container, and reads from it.
reads() { crun exec "$1" sh -c "mknod /dev/$2 b $major $minor && head -c 512 /dev/$2 >/dev/null"; }

container_node() {
  step "a container cannot reach the volume that gets the number of its detached one"
  mount -t cgroup2 cgroup2 /sys/fs/cgroup
  mkdir -p /run/bundles/root
  for dir in bin lib lib64; do ln -s usr/$dir /run/bundles/root/$dir; done
  new_volume lent 16 ublk
  major=$(stat -L -c %Hr /dev/shoal/lent) minor=$(stat -L -c %Lr /dev/shoal/lent)
  run_container guest "\"type\": \"b\", \"major\": $major, \"minor\": $minor"
  run_container privileged '"type": "a"'
  check reads guest lent
  detach lent
  refused crun exec guest test -e /dev/lent
  new_volume next 16 ublk
  check test "$(stat -L -c %Hr:%Lr /dev/shoal/next)" = "$major:$minor"
  refused reads guest next
  check reads privileged next
}

step "a peer with udev"
start_machine
failed=
for trial in container_node nvme_export nvme_forms iscsi_export activation copies partition_copies; do
  $trial &
  wait $! || failed="$failed $trial"
done
[ -z "$failed" ] || { echo "FAILED:$failed"; exit 1; }
