# Functions for the guest scripts that count the instructions of requests through ublk. They run with
# --icount, which makes one guest nanosecond equal to one instruction.
# The functions of shoal-lib.sh and the scripts that source them share their variables.
# shellcheck shell=sh disable=SC2034
. "$SHOAL_ROOT/test/vm/scripts/shoal-lib.sh"

start_data_process() {
  data_program=$1
  # A polling thread would execute instructions while it waits.
  poll_us=0
  bring_up
  touch /run/no-joins
  attach p1 vol
  server=$(pid_of p1)
  fio --eta=never --name=fill --filename="$device" --direct=1 --rw=write --bs=1m --output=/run/fio.log || die "fio"
}

# run_fio DIRECTION DEPTH REQUESTS: prints the nanoseconds per request.
run_fio() {
  fio --eta=never --name=job --filename="$device" --ioengine=io_uring --direct=1 --rw="rand$1" --bs=4k \
    --iodepth="$2" --number_ios="$3" --size=64m --io_size=1t --norandommap --randrepeat=1 --thread \
    --output-format=terse --terse-version=3 --output=/run/fio.terse || die "fio"
  # In fio's terse format, fields 9 and 50 are the durations of the reads and of the writes in ms.
  awk -F';' -v requests="$3" '{ printf "%d\n", ($9 + $50) * 1000000 / requests }' /run/fio.terse
}

# A store folds its log after two idle seconds, which cost the guest nothing.
wait_for_fold() { sleep 4; }
