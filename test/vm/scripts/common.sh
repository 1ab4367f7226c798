# Functions for all guest scripts: progress messages, assertions, polling and verified I/O. Each
# script defines `show_failure`, which prints diagnostics after a failure.
set -eu

mkdir -p /mnt/v
fio_pid=
# Seconds to wait for a condition before reporting a hang. It is not a performance requirement.
hang_guard=120
poll_seconds=0.1

# Prints the guest's uptime in hundredths of a second.
ticks() { read -r ticks rest </proc/uptime; ticks=${ticks%.*}${ticks#*.}; echo "${ticks#0}"; }
begin=$(ticks)

step() { echo "== $((($(ticks) - begin) / 100)) s: $*"; }
die() { echo "FAILED: $*"; show_failure; exit 1; }
refused() { if "$@" >/run/refused.log 2>&1; then die "must not succeed: $*"; fi; }

# until_true SECONDS COMMAND...: polls until COMMAND succeeds, and fails after SECONDS.
until_true() {
  deadline=$(($(ticks) + $1 * 100)); shift
  until "$@" >/dev/null 2>&1; do
    [ "$(ticks)" -lt $deadline ] || return 1
    sleep $poll_seconds
  done
}

# fio_verify FILE ARGS...: issues random writes, reads each one back and compares it.
fio_verify() {
  target=$1; shift
  fio --eta=never --name=verify --filename="$target" --ioengine=io_uring --direct=1 --bs=4k --iodepth=32 \
    --rw=randwrite --verify=crc32c --verify_fatal=1 --verify_backlog=256 --verify_state_save=0 \
    --output=/run/fio.log "$@" || { cat /run/fio.log; die "fio on $target"; }
}

# load FILE ARGS...: repeats fio_verify in the background until `stop_load`, which fails if any pass
# failed.
load() { repeat_in_background fio_verify "$@"; }
repeat_in_background() {
  rm -f /run/enough
  : >/run/passes
  (while [ ! -e /run/enough ]; do "$@"; echo pass; done) >/run/passes 2>&1 &
  fio_pid=$!
}
check_load() { kill -0 $fio_pid 2>/dev/null || die "I/O failed: $(cat /run/passes)"; }
stop_load() {
  touch /run/enough
  wait $fio_pid || die "I/O failed: $(cat /run/passes)"
  echo "$(grep -c '^pass$' /run/passes) passes of the load"
}

# Prints the I/O errors that the kernel has logged since boot, or since `reset_io_errors`.
io_errors() { dmesg | grep -E 'I/O error|EXT4-fs error|XFS.*(error|shutdown)' | tail -n +$((ignored_errors + 1)); }
ignored_errors=0
reset_io_errors() { ignored_errors=$((ignored_errors + $(io_errors | wc -l))); }
no_io_errors() { [ -z "$(io_errors)" ] || die "the kernel logged errors: $(io_errors)"; }

# Prints the count, minimum, median and maximum of the numbers in a file.
spread() { sort -n "$1" | awk '{ v[NR] = $1 } END { print NR, "times:", v[1], v[int((NR + 1) / 2)], v[NR] }'; }
