# Functions for the guest scripts that run one complete peer in /var/lib/shoal. They use the API where
# they can, because starting the command line is slow under emulation.
. "$SHOAL_ROOT/test/vm/scripts/common.sh"

socket=/var/lib/shoal/run/shoal.sock
# Each poll starts programs, which takes CPU time from the peer.
poll_seconds=1
hang_guard=300

check() { "$@" || die "$*"; }
eventually() { until_true $hang_guard "$@" || die "still failing after $hang_guard s: $*"; }

# api PATH [JSON]: sends a GET or POST request, and prints the reply.
api() { curl -sS --fail-with-body --unix-socket $socket ${2:+--json "$2"} "http://shoal/v1/$1"; }
post() { api "$@" >/run/reply || die "POST $*: $(cat /run/reply)"; }

# attach VOLUME VIA. It is repeated, because it can time out in a slow guest.
attach() { eventually post_quietly devices "{\"volume\":\"$1\",\"via\":\"$2\"}"; }
post_quietly() { api "$@" >/run/reply; }

# new_volume NAME MIB VIA: creates and attaches a volume.
new_volume() {
  post volumes "{\"name\":\"$1\",\"size\":$(($2 << 20))}"
  attach "$1" "$3"
}

has_exited() { [ -z "$(readlink "/proc/$1/exe")" ]; }
has_mib() { [ "$(blockdev --getsize64 "$1")" = $(($2 << 20)) ]; }

# refused_as_disk PATH [BYTES]: the path must be recognized as being stored on a volume.
refused_as_disk() {
  refused api disks "{\"path\":\"$1\",\"wipe\":true,\"size\":${2:-null}}"
  grep -q 'may be Shoal volumes' /run/refused.log || die "$1: $(cat /run/refused.log)"
}

show_daemon() {
  cat /run/reply || true
  api devices || true
  tail -n 25 /var/lib/shoal/log/* | cut -c 1-300
}
