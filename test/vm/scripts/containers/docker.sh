# Debian's Docker engine with the volume plugin. Each peer has an engine of its own, one at a time.
# all.sh runs this.
. "$SHOAL_ROOT/test/vm/scripts/containers/lib.sh"
. "$SHOAL_ROOT/test/vm/scripts/containers/engine.sh"

run() { docker run --network none -v PgData:/d "$@"; }

# The container appends to a file, and exits if a write fails.
has_more_lines() { [ "$(wc -l <"$data/log")" -gt "$1" ]; }
expect_writing() {
  lines=$(cat "$data/log" 2>/dev/null | wc -l)
  until_true 300 has_more_lines $((lines + 1)) || die "the container does not write"
}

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
