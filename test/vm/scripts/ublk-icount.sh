# Counts the instructions per 4 KiB request of fio, the kernel and a ublk server together, and the server's
# system calls. test/bench/instructions.ts runs it with --icount, which makes one guest nanosecond equal to one
# instruction. The server is the data process $1, with one replica on tmpfs, or else $SHOAL_VM_NULL_SERVER.
# Prints one line per workload: DIRECTION DEPTH INSTRUCTIONS SYSTEM-CALLS.
. "$SHOAL_ROOT/test/vm/scripts/icount-lib.sh"
# The writes fill the store's log several times, so they include their share of the folds.
requests=8000
traced_requests=1000
tracing=/sys/kernel/tracing

start_null_server() {
  modprobe ublk_drv
  "$SHOAL_VM_NULL_SERVER" </dev/null >/run/null-device &
  server=$!
  until_true $hang_guard test -s /run/null-device || die "the null server did not start"
  device=$(cat /run/null-device)
}

# count_system_calls DIRECTION DEPTH: prints the server's system calls per request. Tracing costs
# instructions, so this is a run of its own. The kernel's I/O workers make no system calls.
count_system_calls() {
  : >$tracing/trace
  ls "/proc/$server/task" >$tracing/set_event_pid
  echo 1 >$tracing/events/raw_syscalls/sys_enter/enable
  run_fio "$1" "$2" $traced_requests >/dev/null
  echo 0 >$tracing/events/raw_syscalls/sys_enter/enable
  : >$tracing/set_event_pid
  awk -v requests=$traced_requests '/^(entries|overrun):/ { calls += $2 } END { print calls / requests }' \
    $tracing/per_cpu/cpu0/stats
}

mount -t tracefs none $tracing
if [ $# -gt 0 ]; then start_data_process "$1"; else start_null_server; fi
for direction in read write; do
  for depth in 1 32; do
    wait_for_fold
    instructions=$(run_fio $direction $depth $requests)
    wait_for_fold
    echo "$direction $depth $instructions $(count_system_calls $direction $depth)"
  done
done
