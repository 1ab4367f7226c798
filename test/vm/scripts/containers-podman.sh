# Debian's Podman with the volume plugin. containers.sh runs this.
. "$SHOAL_ROOT/test/vm/scripts/containers-lib.sh"

# on PEER ARGS...: runs the Podman of that peer.
on() {
  peer=$1; shift
  printf '[engine]\nvolume_plugin_timeout = 600\n[engine.volume_plugins]\nshoal = "%s"\n' \
    "$cluster/$peer/docker.sock" >/run/containers.conf
  CONTAINERS_CONF=/run/containers.conf podman --root "/run/podman-$peer/root" \
    --runroot "/run/podman-$peer/run" --tmpdir "/run/podman-$peer/tmp" --storage-driver vfs \
    --cgroup-manager cgroupfs --events-backend none --runtime crun "$@"
}
run() { on "$1" run --rm --network none -v pod:/d --rootfs /run/image /bin/sh -c "$2"; }

step "podman: a container writes on one peer, and another reads on the second"
refused on p1 volume create --driver shoal -o fs=ntfs pod
on p1 volume create --driver shoal -o size=64MiB pod
run p1 'echo kept >/d/file'
expect_released pod
on p2 volume create --driver shoal pod
expect kept run p2 'cat /d/file'
expect_released pod
on p2 volume rm pod
refused api p2 /v1/volumes/pod
