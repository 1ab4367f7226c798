# Debian's Docker engine with the volume plugin. Each peer has an engine of its own, one at a time.
# containers.sh runs this.
. "$SHOAL_ROOT/test/vm/scripts/containers-lib.sh"

docker() { /usr/bin/docker "$@"; }
run() { docker run --network none -v PgData:/d "$@"; }

# start_engine PEER
start_engine() {
  mkdir -p /run/docker/plugins
  ln -sf "$cluster/$1/docker.sock" /run/docker/plugins/shoal.sock
  rm -f /run/docker.pid
  dockerd --data-root "/run/docker-$1" --iptables=false --ip-forward=false --ip-masq=false \
    --bridge=none --storage-driver vfs --containerd /run/containerd/containerd.sock \
    </dev/null >>/run/dockerd.log 2>&1 &
  engine=$!
  until_true 600 curl -sf --unix-socket /run/docker.sock http://docker/_ping || die "no engine"
}

# The container appends to a file, and exits if a write fails.
is_writing() { [ "$(wc -l <"$data/log")" -gt "$1" ]; }
expect_writing() {
  lines=$(cat "$data/log" 2>/dev/null | wc -l)
  until_true 300 is_writing $((lines + 1)) || die "the container does not write"
}

containerd </dev/null >/run/containerd.log 2>&1 &
containerd=$!
trap 'kill $engine $containerd' EXIT
until_true 300 test -S /run/containerd/containerd.sock || die "no containerd"

step "docker: a new volume receives the image's files and owner"
start_engine p1
docker import /run/image.tar bb
refused docker volume create -d shoal -o szie=64MiB PgData
grep -q 'did you mean size' /run/refused.log || die "the engine hides the message"
docker volume create -d shoal -o size=64MiB PgData
run -d --name db --restart always bb sh -c 'while echo x >>/d/log && sync; do sleep 1; done'
data=$(docker volume inspect -f '{{.Mountpoint}}' PgData)
volume=$(docker volume inspect -f '{{.Status.volume}}' PgData)
expect seed cat "$data/seed"
expect 70 stat -c %u "$data"
docker cp /run/job db:/d/copied
expect_writing

step "docker: the container is not disturbed by kill -9 of either Shoal process"
kill_process p1 data
kill_process p1 control
start_control p1
await_peer p1
expect_writing
expect 0 docker inspect -f '{{.RestartCount}}' db

step "docker: the container returns after kill -9 of the engine, and a stop releases the volume"
kill -9 $engine
wait $engine || true
start_engine p1
expect_writing
docker stop -t 0 db
expect_released "$volume"
kill $engine
wait $engine || true

step "docker: the engine of the second peer finds the data"
start_engine p2
docker import /run/image.tar bb
expect "$(cat /run/job)" run --rm bb cat /d/copied
expect_released "$volume"
docker volume rm PgData
refused api p2 "/v1/volumes/$volume"
