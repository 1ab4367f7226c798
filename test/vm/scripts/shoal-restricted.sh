# Runs a member in /var/lib/p1 and a restricted client in /var/lib/shoal, and uses volumes on the client.
# SHOAL_VM_PROGRAM is a directory with the packaged bin/shoal.
. "$SHOAL_ROOT/test/vm/scripts/daemon-lib.sh"
PATH=$SHOAL_VM_PROGRAM/bin:$PATH

show_failure() { tail -n 20 /run/p1.log /run/c1.log /var/lib/p1/log/* | cut -c 1-300; show_daemon; }

# start NAME DIR PORT SERVES-DOCKER
start() {
  mkdir -p "$2"
  mount -t tmpfs -o mode=711 tmpfs "$2"
  printf '[data]\nlease = "20s"\n[gossip]\nenabled = false\n[api]\nremote = false\n' >"$2/shoal.toml"
  printf '[net]\nlisten = "127.0.0.1:%s"\n[docker]\nenabled = %s\n' "$3" "$4" >>"$2/shoal.toml"
  shoal daemon run --name "$1" --dir "$2" </dev/null >"/run/$1.log" 2>&1 &
  until_true 900 grep -q '"ready"' "/run/$1.log" || die "$1 did not start"
}

on_member() { (socket=/var/lib/p1/run/shoal.sock && "$@") || exit 1; }
docker_call() {
  curl -sS --fail-with-body --unix-socket /run/docker/plugins/shoal.sock \
    --data '{"Name":"data","ID":"c"}' "http://plugin/VolumeDriver.$1" >/run/reply
}
is_fenced() { api devices | grep -q '"state":"fenced"'; }

step "a member, and a client that is granted one project"
modprobe ublk_drv
start p1 /var/lib/p1 7450 false
start c1 /var/lib/shoal 7440 true
on_member post cluster/init '{}'
on_member post disks "{\"path\":\"/var/lib/p1/disk\",\"size\":$((384 << 20)),\"class\":\"ssd\"}"
on_member post policies '{"name":"default","copies":1,"pg_count":4}'
on_member post projects '{"name":"web"}'
for name in web-home web-docker web-csi foreign; do
  on_member post volumes "{\"name\":\"$name\",\"size\":$((32 << 20))}"
done
on_member post volumes/web-docker/labels '{"labels":{"docker.name":"data"}}'
on_member post cluster/token '{"restricted":{"projects":["web"]}}'
post cluster/join "{\"token\":$(grep -o '"shoal1-[^"]*"' /run/reply)}"

step "a ublk device with verified I/O, and none of a foreign volume"
attach web-home ublk
eventually test -b /dev/shoal/web-home
refused api devices '{"volume":"foreign","via":"ublk"}'
check shoal mount web-home /mnt/home --mkfs ext4
fio_verify /mnt/home/file --size=2m --iodepth=8 --verify_backlog=64
seq 100000 >/mnt/home/numbers
check shoal umount /mnt/home

step "the second mount finds the data"
check shoal mount web-home /mnt/home --mkfs ext4
seq 100000 | check cmp - /mnt/home/numbers
check shoal umount /mnt/home

step "the Docker plugin"
eventually docker_call Mount
check grep -q ' /run/shoal/docker/' /proc/mounts
eventually docker_call Unmount

step "the CSI node"
check with-node "$SHOAL_ROOT/test/vm/scripts/csi-stage.mjs" $socket web-csi
no_io_errors

step "a withdrawn grant fences the device, which can then be detached"
attach web-home ublk
eventually test -b /dev/shoal/web-home
device=$(readlink -f /dev/shoal/web-home)
on_member eventually post_quietly peers/c1/access '{"projects":["web"],"access":"none"}'
eventually is_fenced
refused dd if=/dev/zero of="$device" bs=4k count=1 oflag=direct
check shoal detach web-home
refused test -b "$device"
step "done"
