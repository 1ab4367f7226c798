# shellcheck shell=sh
# Starts containerd for the script that includes this after lib.sh, and lets it start a Docker engine.

docker() { /usr/bin/docker "$@"; }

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
stop_engine() { kill "-$1" "$engine"; wait "$engine" 2>/dev/null || true; }

mkdir -p /var/lib/docker
mount -t tmpfs tmpfs /var/lib/docker
containerd --root /var/lib/docker/containerd </dev/null >/run/containerd.log 2>&1 &
containerd=$! engine=
trap 'kill $engine $containerd' EXIT
until_true 300 test -S /run/containerd/containerd.sock || die "no containerd"
