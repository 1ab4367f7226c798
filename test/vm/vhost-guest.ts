// A small Linux guest that keeps writing and verifying its vhost-user disk.
import { type ChildProcess, execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import * as assert from 'uvu/assert'
import { poll } from '../../src/common/clock.ts'
import { recentQemu } from '../helpers/platforms/recent-qemu.ts'
import { root } from './guest.ts'

const limitMs = 300_000
const workers = [0, 1, 2, 3]

/**
 * Each worker keeps a copy of its eight slots of 256 KiB, and compares a slot before and after it replaces
 * it. Worker 0 follows the end of the disk, and only worker 1 discards, which opens the disk exclusively.
 * Worker 2 checks the serial number. The last loop keeps requests open nearly all the time.
 */
const init = `#!/bin/busybox sh
/bin/busybox --install -s /bin
mkdir -p /sys /tmp
mount -t devtmpfs devtmpfs /dev
mount -t sysfs sysfs /sys
for module in /keep/*.ko; do insmod $module; done
fail() { echo "FAILED: $*"; exit; }
check() {
  dd if=/dev/vda of=/tmp/read$worker bs=256k skip=$1 count=1 iflag=direct status=none || fail read $1
  cmp /tmp/read$worker $2 || fail slot $1
}
dd if=/dev/zero of=/tmp/zeros bs=256k count=1 status=none
serial=$(cat /sys/block/vda/serial)
for worker in ${workers.join(' ')}; do
  round=0
  while round=$((round + 1)); do
    [ $worker != 2 ] || [ "$(cat /sys/block/vda/serial)" = "$serial" ] || fail the serial number
    read sectors </sys/block/vda/size
    slot=$((worker * 8 + round % 8))
    [ $worker != 0 ] || slot=$((sectors / 512 - 1 - slot))
    [ ! -e /tmp/$slot ] || check $slot /tmp/$slot
    if [ $worker = 1 ] && [ $((round % 3)) = 0 ]; then
      blkdiscard -o $((slot * 262144)) -l 262144 /dev/vda || fail discard $slot
      check $slot /tmp/zeros
    fi
    dd if=/dev/urandom of=/tmp/$slot bs=256k count=1 iflag=fullblock status=none
    dd if=/tmp/$slot of=/dev/vda bs=32k seek=$((slot * 8)) oflag=direct conv=notrunc status=none ||
      fail write $slot
    check $slot /tmp/$slot
    echo "worker $worker of $((sectors / 2048)) MiB"
  done &
done
while dd if=/dev/vda of=/dev/null bs=2M count=16 iflag=direct status=none; do :; done
fail the long read
`

/** One QEMU process, whose disk is an export of one peer. */
export class VhostGuest {
  /** All that have been started, which the test must kill. */
  static readonly machines: VhostGuest[] = []
  readonly #qemu: ChildProcess
  readonly #console: string
  #monitor = ''

  /** Downloads QEMU, and builds the guest's initial RAM disk in `dir`. */
  static prepare(dir: string): void {
    recentQemu('qemu-img')
    mkdirSync(join(dir, 'initramfs'))
    writeFileSync(join(dir, 'initramfs/init'), init, { mode: 0o755 })
    const pack = `{ cat ${kernelDir()}/initramfs.gz; echo init | cpio -o -H newc --quiet | gzip; } >../initrd`
    execFileSync('sh', ['-ec', pack], { cwd: join(dir, 'initramfs') })
  }

  /** The guest's output goes to the file `console-PEER` in the prepared `dir`. */
  constructor(dir: string, peer: string, socket: string, ...more: string[]) {
    this.#console = join(dir, `console-${peer}`)
    writeFileSync(this.#console, '')
    const [program, ...args] = [
      ...recentQemu('qemu-system-x86_64'),
      ...['-nodefaults', '-display', 'none', '-no-reboot', '-smp', '2', '-monitor', 'stdio'],
      ...['-m', '256', '-object', 'memory-backend-memfd,id=ram,size=256M,share=on'],
      ...['-machine', 'pc,memory-backend=ram', '-serial', `file:${this.#console}`],
      ...['-kernel', join(kernelDir(), 'vmlinuz'), '-initrd', join(dir, 'initrd')],
      ...['-append', 'console=ttyS0 quiet mitigations=off norandmaps'],
      ...['-chardev', `socket,id=disk,path=${socket},reconnect-ms=200`],
      ...['-device', 'vhost-user-blk-pci,chardev=disk', ...more],
    ]
    this.#qemu = spawn(program!, args, { stdio: ['pipe', 'pipe', 'inherit'] })
    this.#qemu.stdout!.on('data', chunk => {
      this.#monitor += chunk
    })
    VhostGuest.machines.push(this)
  }

  /** Waits until every worker has verified three more slots on a disk of this size. */
  async keepsVerifying(mebibytes: number): Promise<void> {
    const read = () => readFileSync(this.#console, 'utf8')
    const start = read().length
    const rounds = (worker: number) =>
      read().slice(start).split(`worker ${worker} of ${mebibytes} MiB`).length - 1
    const hasFailed = () => /FAILED|I\/O error|panic/.test(read()) || this.#qemu.exitCode !== null
    const isDone = () => workers.every(worker => rounds(worker) >= 3)
    await poll(limitMs, 200, () => isDone() || hasFailed() || undefined)
    assert.ok(isDone() && !hasFailed(), read().slice(-3000))
  }

  /** The guest writes its memory faster than it can be copied, so a long pause is allowed. */
  async migrateTo(socket: string): Promise<void> {
    this.#qemu.stdin!.write(
      `migrate_set_parameter downtime-limit 1000\nmigrate -d unix:${socket}\n`,
    )
    const status = await poll(limitMs, 500, () => {
      this.#qemu.stdin!.write('info migrate\n')
      return /status:\s+(completed|failed)/i.exec(this.#monitor)?.[1]
    })
    assert.is(status, 'completed', this.#monitor.slice(-3000))
  }

  async kill(): Promise<void> {
    if (this.#qemu.kill('SIGKILL')) await once(this.#qemu, 'exit')
  }
}

function kernelDir(): string {
  return execFileSync(join(root, 'test/vm/prepare'), { encoding: 'utf8' }).trim()
}
