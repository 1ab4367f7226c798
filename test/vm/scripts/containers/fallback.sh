# shellcheck shell=sh
# The driver `auto` uses ublk if that works, and nbd if it is missing or cannot start a device. all.sh runs this.
. "$SHOAL_ROOT/test/vm/scripts/containers/lib.sh"

head -c 4096 /dev/urandom >/run/block
direct_dd() { dd bs=4k count=1 status=none "$@"; }

# expect_driver DRIVER: attaches the volume, and checks that a device of this driver stores a block.
expect_driver() {
  api p1 /v1/devices '{"volume":"vol"}' >/run/attach.log || die "vol was not attached"
  grep -q "\"kind\":\"$1\"" /run/attach.log || die "vol does not use $1"
  direct_dd if=/run/block of=/dev/shoal-p1/vol oflag=direct
  direct_dd if=/dev/shoal-p1/vol iflag=direct | cmp - /run/block
  until_true $hang_guard api p1 /v1/volumes/vol/release '{}' || die "vol stays attached"
  expect_released vol
}

if has_ublk; then
  step "ublk works"
  expect_driver ublk

  step "the driver is loaded, but its devices cannot be opened"
  # devtmpfs does not replace a file that it has not created.
  until_true $hang_guard test ! -e /dev/ublkc0 || die "the first device has leaked"
  mkdir /dev/ublkc0
  expect_driver nbd
  rmdir /dev/ublkc0

  step "the driver cannot be loaded"
  until_true $hang_guard rmmod ublk_drv || die "the failed device has leaked"
  mkdir -p /etc/modprobe.d
  echo 'install ublk_drv /bin/false' >/etc/modprobe.d/no-ublk.conf
  expect_driver nbd
  rm /etc/modprobe.d/no-ublk.conf

  step "ublk is used again once it works"
  expect_driver ublk
else
  step "Linux $(uname -r) has no ublk"
  expect_driver nbd
fi
no_io_errors
