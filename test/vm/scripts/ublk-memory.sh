# Measures how much the data process's memory grows under 256 concurrent writes of 1 MiB on each of four
# devices, and the throughput of those writes. test/bench/ublk-memory.ts runs it.
. "$SHOAL_ROOT/test/vm/scripts/shoal-lib.sh"

# Prints a field of the data process's status, such as VmRSS, in MiB.
memory_mib() { awk -v field="$1:" '$1 == field { print int($2 / 1024) }' "/proc/$(pid_of p1)/status"; }

bring_up
touch /run/no-joins
jobs=
for volume in vol vol2 vol3 vol4; do
  attach p1 $volume ublk false 2
  for cpu in 0 1; do jobs="$jobs --name=$volume-$cpu --filename=$device --cpus_allowed=$cpu"; done
done

before=$(memory_mib VmRSS)
# Resets the peak, VmHWM; see proc_pid_clear_refs(5).
echo 5 >"/proc/$(pid_of p1)/clear_refs"
fio --eta=never --thread --group_reporting --ioengine=libaio --direct=1 --rw=write --bs=1m --iodepth=128 \
  --size=32m --io_size=128m --iomem=mmap --output-format=terse --output=/run/fio.terse $jobs || die "fio"
no_io_errors
echo "growth: $(($(memory_mib VmHWM) - before)) MiB"
# In fio's terse format, field 48 is the rate of the writes in KiB/s.
awk -F';' '{ printf "throughput: %.1f MiB/s\n", $48 / 1024 }' /run/fio.terse
