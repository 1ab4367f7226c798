// A Linux guest verifies its vhost-user disk while the data process is killed and restarted, the volume
// grows, and the machine migrates to another peer (docs/internals/vhost-user.md).
import { type ChildProcess, execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { readDemo } from '../../src/clients/demo/demo-file.ts'
import { findProcesses } from '../../src/clients/demo/peer-process.ts'
import { poll } from '../../src/common/clock.ts'
import { before } from '../helpers/before.ts'
import { apiOf } from '../helpers/cluster/api.ts'
import { DemoCluster } from '../helpers/cluster/demo-cluster.ts'
import { recentQemu } from '../helpers/platforms/recent-qemu.ts'
import { until } from '../helpers/until.ts'
import { requireGuest, root } from './guest.ts'

requireGuest()
const limitMs = 300_000
const workers = [0, 1, 2, 3]
const test = suite('vhost-user guest')
const demo = new DemoCluster()
const machines: Machine[] = []

/**
 * Each worker keeps a copy of its eight slots of 256 KiB, and compares a slot before and after it replaces
 * it. Worker 0 follows the end of the disk, and only worker 1 discards, which opens the disk exclusively.
 * The last loop keeps requests open nearly all the time.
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
for worker in ${workers.join(' ')}; do
  round=0
  while round=$((round + 1)); do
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
class Machine {
  readonly #qemu: ChildProcess
  readonly #console: string
  #monitor = ''

  constructor(peer: string, socket: string, ...more: string[]) {
    this.#console = join(demo.dir, `console-${peer}`)
    writeFileSync(this.#console, '')
    const [program, ...args] = [
      ...recentQemu('qemu-system-x86_64'),
      ...['-nodefaults', '-display', 'none', '-no-reboot', '-smp', '2', '-monitor', 'stdio'],
      ...['-m', '256', '-object', 'memory-backend-memfd,id=ram,size=256M,share=on'],
      ...['-machine', 'pc,memory-backend=ram', '-serial', `file:${this.#console}`],
      ...['-kernel', join(kernelDir(), 'vmlinuz'), '-initrd', join(demo.dir, 'initrd')],
      ...['-append', 'console=ttyS0 quiet mitigations=off norandmaps'],
      ...['-chardev', `socket,id=disk,path=${socket},reconnect-ms=200`],
      ...['-device', 'vhost-user-blk-pci,chardev=disk', ...more],
    ]
    this.#qemu = spawn(program!, args, { stdio: ['pipe', 'pipe', 'inherit'] })
    this.#qemu.stdout!.on('data', chunk => {
      this.#monitor += chunk
    })
    machines.push(this)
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

async function exportOn(peer: string, ...flags: string[]): Promise<string> {
  const command = ['export', 'create', 'vm0', '--vhost-user', ...flags]
  return (await demo.json<{ uri: string }>(peer, ...command)).uri
}

before(test, async () => {
  recentQemu('qemu-img')
  await demo.up('--no-volume')
  mkdirSync(join(demo.dir, 'initramfs'))
  writeFileSync(join(demo.dir, 'initramfs/init'), init, { mode: 0o755 })
  const pack = `{ cat ${kernelDir()}/initramfs.gz; echo init | cpio -o -H newc --quiet | gzip; } >../initrd`
  execFileSync('sh', ['-ec', pack], { cwd: join(demo.dir, 'initramfs') })
  await demo.waitForCluster('three voters', 'p1', cluster => cluster.may_fail === 1)
  await demo.json('p1', 'volume', 'create', 'vm0', '--size', '64MiB')
  await new Machine('p1', await exportOn('p1')).keepsVerifying(64)
})

test.after(async () => {
  for (const machine of machines) await machine.kill()
  await demo.down()
})

test('the guest loses nothing in ten kills of the data process', async () => {
  for (let kill = 0; kill < 10; kill++) {
    process.kill(findProcesses(readDemo(demo.dir)!.peers[0]!).data!.pid, 'SIGKILL')
    await machines[0]!.keepsVerifying(64)
  }
})

test('it sees growth, also from the time of a planned restart', async () => {
  await demo.json('p1', 'volume', 'resize', 'vm0', '96MiB')
  await machines[0]!.keepsVerifying(96)
  await demo.waitHealthy()
  await demo.act('stop', 'p1')
  const grow = () => demo.json('p2', 'volume', 'resize', 'vm0', '128MiB')
  await until('the growth without p1', async () => Boolean(await grow()))
  await demo.act('start', 'p1')
  await machines[0]!.keepsVerifying(128)
})

test('it migrates to another peer', async () => {
  await demo.waitHealthy()
  const [source, channel] = [machines[0]!, join(demo.dir, 'migration')]
  const socket = await exportOn('p2', '--handover-from', 'p1')
  const destination = new Machine('p2', socket, '-incoming', `unix:${channel}`)
  assert.match(
    (await demo.shoal('p1', 'peer', 'ok-to-stop', 'p1', '--restart')).stdout,
    'migrating',
  )
  await until('the destination to listen', () => existsSync(channel))
  await source.migrateTo(channel)
  await destination.keepsVerifying(128)
  await source.kill()
  await demo.json('p1', 'export', 'delete', 'vm0')
  // Nine rounds revisit every slot that was written on the source.
  for (let step = 0; step < 3; step++) await destination.keepsVerifying(128)
  const show = () => apiOf(demo.peer('p2').server).call('volume.show', { params: { name: 'vm0' } })
  await until('the head to follow', async () => (await show()).head === 'p2')
})

test('it gets I/O errors after a takeover', async () => {
  await exportOn('p3', '--takeover')
  const output = () => readFileSync(join(demo.dir, 'console-p2'), 'utf8')
  await until('an error in the guest', () => output().includes('I/O error'))
})

test.run()
