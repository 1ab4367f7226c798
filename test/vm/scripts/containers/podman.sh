# Debian's Podman with the volume plugin. all.sh runs this.
. "$SHOAL_ROOT/test/vm/scripts/containers/lib.sh"

# on PEER ARGS...: runs the Podman of that peer.
on() {
  peer=$1; shift
  printf '[engine]\nvolume_plugin_timeout = 600\n[engine.volume_plugins]\nshoal = "%s"\n' \
    "$(plugin_of "$peer")" >/run/containers.conf
  CONTAINERS_CONF=/run/containers.conf podman --root "/run/podman-$peer/root" \
    --runroot "/run/podman-$peer/run" --tmpdir "/run/podman-$peer/tmp" --storage-driver vfs \
    --cgroup-manager cgroupfs --events-backend none --runtime crun "$@"
}
run() { on "$1" run --rm --network none -v pod:/d bb /bin/sh -c "$2"; }

step "a container writes on one peer, and another reads on the second"
for name in p1 p2; do on $name import --quiet /run/image.tar bb; done
refused_with 'choose from ext4, xfs' on p1 volume create --driver shoal -o fs=ntfs pod
on p1 volume create --driver shoal -o size=64MiB pod
run p1 'echo kept >/d/file'
expect_released pod
on p2 volume create --driver shoal pod
expect kept run p2 'cat /d/file'
expect_released pod

step "a prune on one peer spares the volume while the other uses it"
on p1 run -d --name user --network none -v pod:/d bb /bin/sleep 9999
refused_with 'is attached on p1' run p2 'cat /d/file'
on p2 volume prune --force || true
api p1 /v1/volumes/pod >/dev/null || die "the volume was pruned"
on p1 rm --force --time 0 user
on p1 volume rm pod
refused api p2 /v1/volumes/pod
no_io_errors
