#!/bin/sh
# Docker 20.10.24 (Debian 12) skips a volume plugin whose socket in /run/docker/plugins is a symbolic
# link when it searches for volumes, although it follows the link when the driver is named. The
# plugin's existing volumes are therefore missing until some command has named the driver.
#
# Output seen:
#   socket: found
#   link: missing
#   link, after naming the driver: found
#
# Needs root, python3 and Debian 12 on x86-64. Exits with 1 if the behaviour has changed.
set -eu
[ "${1-}" = isolated ] || exec unshare --mount --net --pid --fork --mount-proc sh "$0" isolated "$(
  work=$(mktemp -d)
  mkdir -p "$work/debs/partial"
  apt-get install -qq -y --download-only --reinstall --no-install-recommends \
    -o Dir::Cache::archives="$work/debs" -o APT::Sandbox::User=root \
    'docker.io=20.10.24+dfsg1-1+deb12u1+b6' 'containerd=1.6.20~ds1-1+deb12u3' 'runc=1.1.5+ds1-1+deb12u1' >/dev/null
  echo "$work"
)"

work=$2
trap 'cd /; rm -rf "$work"' EXIT
cd "$work"
for deb in debs/*.deb; do dpkg -x "$deb" root; done
PATH=$work/root/usr/bin:$work/root/usr/sbin:$PATH
export DOCKER_HOST="unix://$work/engine.sock" DOCKER_CONFIG="$work/client"
mount -t tmpfs tmpfs /run
mkdir -p /run/docker/plugins
echo '{}' >engine.json

# A plugin that has one volume, named "data".
python3 - <<'END' &
import http.server, json, socketserver

class Plugin(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        volume = {"Name": "data"}
        reply = {"Implements": ["VolumeDriver"], "Capabilities": {"Scope": "global"},
                 "Volume": volume, "Volumes": [volume]}
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(reply).encode())

    def log_message(self, *_):
        pass

socketserver.UnixStreamServer("/run/trial.sock", Plugin).serve_forever()
END
timeout 10 sh -c 'until [ -S /run/trial.sock ]; do sleep 0.1; done'

start_engine() {
  dockerd --config-file engine.json --host "$DOCKER_HOST" --data-root "/run/data-$1" \
    --storage-driver vfs --bridge none --iptables=false --ip-forward=false >"$1.log" 2>&1 &
  engine=$!
  timeout 30 sh -c 'until docker version >/dev/null 2>&1; do sleep 0.2; done'
}
stop_engine() { kill "$engine"; wait "$engine" || true; }
look_up() { if docker volume ls -q | grep -qx data; then echo found; else echo missing; fi; }

ln /run/trial.sock /run/docker/plugins/trial.sock
start_engine socket
socket=$(look_up)
stop_engine

ln -sf /run/trial.sock /run/docker/plugins/trial.link
mv /run/docker/plugins/trial.link /run/docker/plugins/trial.sock
start_engine link
link=$(look_up)
docker volume create --driver trial data >/dev/null
named=$(look_up)
stop_engine

echo "socket: $socket"
echo "link: $link"
echo "link, after naming the driver: $named"
[ "$socket $link $named" = "found missing found" ]
