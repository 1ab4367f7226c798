# Counts the instructions per 4 KiB request through ublk of the data process $1, with one replica on tmpfs:
# at depth 1 before and after a burst, together with fio and the kernel, and then for each I/O thread of a
# divided volume. test/bench/against/ublk-lanes.ts runs it. Prints lines of the form: figure NAME VALUE.
# shellcheck shell=sh
. "$SHOAL_ROOT/test/vm/scripts/icount-lib.sh"
io_threads=8 lanes=7

# Prints the ID of each I/O thread, and the instructions that it has executed.
read_threads() {
  grep -l '^io-[0-9]' "/proc/$server/task/"*/comm | while read -r name; do
    read -r used _ <"${name%/*}/schedstat"
    echo "$name $used"
  done
}

# deep DIRECTION REQUESTS: prints the instructions per request of each I/O thread, in ascending order.
deep() {
  read_threads >/run/before
  run_fio "$1" 128 "$2" >/dev/null
  read_threads | awk -v requests="$2" \
    'NR == FNR { before[$1] = $2; next } { printf "%d\n", ($2 - before[$1]) / requests }' /run/before - | sort -n
}

shallow() {
  for direction in read write; do
    wait_for_fold
    echo "figure ${direction}_1$1 $(run_fio $direction 1 8000)"
  done
  wait_for_fold
}

start_data_process "$1"
shallow ''
# The burst lasts long enough for the thread to divide the volume by itself.
echo "figure burst_threads $(deep read 40000 | awk '$1 >= 100' | wc -l)"
shallow _after

kill_peer p1
export SHOAL_FORCE_LANES=steady
start p1
server=$(pid_of p1)
until_true $hang_guard shows p1 '"state":"active"' || die "the device was not recovered"
run_fio read 128 8000 >/dev/null
for direction in read write; do
  wait_for_fold
  deep $direction 8000 | awk -v name=$direction \
    '{ all += $1 } END { print "figure " name "_busiest " $1; print "figure " name "_all " all }'
done
