# Runs several scripts in one guest, because booting a guest takes as long as most scripts. It stops
# at the first failure and exits with that script's code.
#   several.sh SCRIPT...     names in this directory
set -u

scripts=$SHOAL_ROOT/test/vm/scripts
for name in "$@"; do
  read -r before rest </proc/uptime
  sh "$scripts/$name.sh" || { code=$?; echo "several: $name ended with $code"; exit $code; }
  read -r after rest </proc/uptime
  echo "several: $name took $((${after%.*} - ${before%.*})) s"
  # Isolate the scripts from each other: check for leaked mounts and devices, and remove files.
  ! grep -q ' /mnt/v ' /proc/mounts || { echo "several: $name left /mnt/v mounted"; exit 1; }
  ! ls /dev/ublkc* 2>/dev/null || { echo "several: $name left a device"; exit 1; }
  rm -rf /dev/shm/* /run/shoal /run/server.* /run/enough /run/passes
done
