# Debian's Docker engine with the volume plugin. Each peer has an engine of its own, one at a time.
# all.sh runs this last, because it ends with the failure of a peer.
. "$SHOAL_ROOT/test/vm/scripts/containers/lib.sh"

docker() { /usr/bin/docker "$@"; }
run() { docker run --network none -v PgData:/d "$@"; }

# start_engine PEER
start_engine() {
  mkdir -p /run/docker
  # Docker would overlook a link to the socket itself when it searches all plugins for a volume.
  ln -sfn "$(dirname "$(plugin_of "$1")")" /run/docker/plugins
  rm -f /run/docker.pid
  dockerd --data-root "/var/lib/docker/$1" --iptables=false --ip-forward=false --ip-masq=false \
    --bridge=none --storage-driver vfs --containerd /run/containerd/containerd.sock \
    </dev/null >>/run/dockerd.log 2>&1 &
  engine=$!
  until_true 600 curl -sf --unix-socket /run/docker.sock http://docker/_ping || die "no engine"
}
stop_engine() { kill "-$1" $engine; wait $engine 2>/dev/null || true; }

# The container appends to a file, and exits if a write fails.
has_more_lines() { [ "$(wc -l <"$data/log")" -gt "$1" ]; }
expect_writing() {
  lines=$(cat "$data/log" 2>/dev/null | wc -l)
  until_true 300 has_more_lines $((lines + 1)) || die "the container does not write"
}

# Sends a request for PgData to the plugin of p2, as its engine would.
on_p2() {
  curl -sS --fail-with-body --unix-socket "$(plugin_of p2)" -d '{"Name":"PgData","ID":"x"}' \
    "http://plugin/VolumeDriver.$1" >/run/plugin.log || die "$1 failed on p2"
}
is_p2_down() { api p1 /v1/peers/p2 | grep -q '"state":"down"'; }

mkdir -p /var/lib/docker
mount -t tmpfs tmpfs /var/lib/docker
containerd --root /var/lib/docker/containerd </dev/null >/run/containerd.log 2>&1 &
containerd=$! engine=
trap 'kill $engine $containerd' EXIT
until_true 300 test -S /run/containerd/containerd.sock || die "no containerd"

step "a new volume receives the image's files and owner"
start_engine p2
docker import /run/image.tar bb
refused_with 'did you mean size' docker volume create -d shoal -o szie=64MiB PgData
docker volume create -d shoal -o size=64MiB PgData
run -d --name db --restart always bb sh -c 'while echo x >>/d/log && sync /d/log; do sleep 1; done'
data=$(docker volume inspect -f '{{.Mountpoint}}' PgData)
volume=$(docker volume inspect -f '{{.Status.volume}}' PgData)
expect seed cat "$data/seed"
expect 70 stat -c %u "$data"
echo copied >/run/copied
docker cp /run/copied db:/d/
expect_writing

step "the container is not disturbed by kill -9 of either Shoal process"
kill_process p2 data
expect_writing
kill_process p2 control
expect_writing
start_control p2
await_peer p2
expect_writing
expect 0 docker inspect -f '{{.RestartCount}}' db

step "the container returns after kill -9 of the engine, and a stop releases the volume"
stop_engine KILL
start_engine p2
expect_writing
docker stop -t 0 db
expect_released "$volume"
stop_engine TERM

step "the engine of the other peer finds the data"
start_engine p1
docker import /run/image.tar bb
expect copied run --rm bb cat /d/copied
expect_released "$volume"
no_io_errors

step "a volume in use on another peer is refused until that peer has died"
on_p2 Mount
echo acknowledged >"$data/last"
sync -f "$data/last"
refused_with 'is attached on p2' run --rm bb cat /d/last
refused_with 'is attached on p2' docker volume rm PgData
await_peer p1
kill_process p2 control
kill_process p2 data
until_true 300 is_p2_down || die "the lease of p2 does not expire"
expect acknowledged run --rm bb sh -c 'cat /d/last; echo moved >/d/last'

step "the volume returns to the fenced peer"
start_control p2
await_peer p2
on_p2 Mount
expect moved cat "$data/last"
on_p2 Unmount
docker volume rm PgData
refused api p1 "/v1/volumes/$volume"
