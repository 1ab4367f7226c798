# Debian's LXC with `shoal lxc-hook`, for the root file system and a data volume. all.sh
# runs this.
. "$SHOAL_ROOT/test/vm/scripts/containers/lib.sh"

# start PEER COMMAND [CONFIGURATION]: runs a container to its end.
start() {
  hook="$SHOAL_VM_PROGRAM/bin/shoal lxc-hook --server $cluster/$1/run/shoal.sock"
  cat >/run/lxc.conf <<END
lxc.net.0.type = empty
lxc.apparmor.profile = unconfined
lxc.hook.pre-start = $hook lxc-root /srv/lxc-root
lxc.hook.post-stop = $hook lxc-root /srv/lxc-root
lxc.hook.pre-start = $hook --mkfs ext4 lxc-data /srv/lxc-data
lxc.hook.post-stop = $hook lxc-data /srv/lxc-data
lxc.rootfs.path = /srv/lxc-root
${3:-lxc.mount.entry = /srv/lxc-data d none bind 0 0}
END
  lxc-start -F -n web -f /run/lxc.conf -l info -o /run/lxc.log -- /bin/sh -c "$2"
}

step "a root file system"
for name in lxc-root lxc-data; do
  api p1 /v1/volumes "{\"name\":\"$name\",\"size\":33554432,\"policy\":null,\"block_size\":512}" >/dev/null
done
shoal mount lxc-root /srv/lxc-root --mkfs ext4
tar -xf /run/image.tar -C /srv/lxc-root
shoal umount /srv/lxc-root

step "a container writes to both volumes"
start p1 'echo root >/file; echo data >/d/file'
expect_released lxc-root
expect_released lxc-data

step "with an ID map, on the second peer, it finds its files and owns them"
# lxc-start does not pass on the exit status, so the container writes its result to a file.
mkdir -m 777 /run/lxc-out
start p2 'echo $(cat /file /d/file) $(stat -c %u /file /d/file) >/d/result && cat /d/result >/out/result' "
lxc.idmap = u 0 100000 65536
lxc.idmap = g 0 100000 65536
lxc.rootfs.options = idmap=container
lxc.mount.entry = /srv/lxc-data d none bind,idmap=container 0 0
lxc.mount.entry = /run/lxc-out out none bind,create=dir 0 0"
expect 'root data 0 0' cat /run/lxc-out/result
expect 100000 stat -c %u /run/lxc-out/result
expect_released lxc-root
expect_released lxc-data
no_io_errors
