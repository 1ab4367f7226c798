# Measures instructions per I/O (fio, kernel and server together). Run it with --icount, which makes
# one guest nanosecond equal to one instruction. The volume has one replica on tmpfs. Prints one line per workload.
. "$SHOAL_ROOT/test/vm/scripts/shoal-lib.sh"
ios=${1:-2000}

# Runs all jobs in one fio process, because starting fio costs more than the I/O.
run_jobs() {
  jobs=
  for shape in $2; do
    size=${shape%%:*}; depth=${shape##*:}
    for direction in read write; do
      jobs="$jobs --name=$depth:$size:$direction --stonewall --rw=rand$direction --bs=$size"
      jobs="$jobs --iodepth=$depth"
    done
  done
  fio --eta=never --filename="$1" --ioengine=io_uring --direct=1 --number_ios="$ios" --size=16m \
    --io_size=1t --norandommap --randrepeat=1 --thread --output-format=terse --terse-version=3 \
    --output=/run/fio.terse $jobs || die "fio"
}

# A polling thread would execute instructions while it waits.
poll_us=0
bring_up
touch /run/no-joins
attach p1 vol
dd if=/dev/urandom of="$device" bs=1M count=16 oflag=direct status=none
run_jobs "$device" '4k:1 4k:32 128k:4'

echo "depth:size:direction thousand-instructions-per-io"
# In fio's terse format, field 3 is the job name; 9 and 50 are the read and write times in ms.
awk -F';' -v n="$ios" '{ printf "%s %.1f\n", $3, ($9 + $50) * 1000 / n }' /run/fio.terse
