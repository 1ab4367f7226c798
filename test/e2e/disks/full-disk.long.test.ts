// Fills all disks of a cluster. New writes must fail with ENOSPC, while overwrites, discards and
// deletions keep working.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { DemoCluster, type StatusResult, tool } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { until } from '../../helpers/until.ts'

const test = suite('full disk')
const demo = new DemoCluster()
before(test, async () => {
  await demo.up('--disk-size', '192MiB')
})
test.after(() => demo.down())

/** More MiB than three replicas on three disks of 192 MiB can hold. */
const excessMib = 200

test('a full pool reports ENOSPC, accepts overwrites and discards, and recovers space', async () => {
  await demo.json('p1', 'volume', 'create', 'big', '--size', '1GiB')
  const { id, uri } = await demo.json<{ id: number; uri: string }>(
    'p1',
    'export',
    'create',
    'big',
    '--nbd',
  )
  const large = await writes(uri, 0x33, '1M', steps(0, excessMib, 'M'))
  assert.ok(large.accepted.length > 100, `only ${large.accepted.length} MiB were accepted`)
  assert.match(large.text, /No space left on device/)
  // Fill the remaining space with small writes to another range.
  const small = await writes(uri, 0x33, '4k', steps(1_000_000, 1_600, 'k', 4))
  assert.match(small.text, /No space left on device/)

  // One full disk is enough to cause ENOSPC. The other peers learn of it through gossip.
  const reportsFull = ({ reasons }: StatusResult) =>
    reasons.some(({ code }) => code === 'disk_full')
  const { reasons } = await demo.waitFor('the error disk_full', reportsFull)
  const reason = reasons.find(({ code }) => code === 'disk_full')
  assert.is((await demo.status()).health, 'error')
  assert.match(reason!.message, 'is full: writes of new blocks fail')
  // The figure is absent while the store replies late.
  await until('the space that is reserved for overwrites', async () => {
    const { stdout } = await demo.shoal('p1', 'disk', 'show', await ownDisk())
    return /^kept_free_bytes:? +[1-9]/m.test(stdout)
  })

  const again = await writes(uri, 0x44, '1M', large.accepted)
  assert.equal(
    again.accepted,
    large.accepted,
    `overwrites on a full pool: ${again.text.slice(-400)}`,
  )
  const scattered = large.accepted.filter((_, i) => i % 5 === 0).map(at => at + 20_480)
  const odd = await writes(uri, 0x55, '4k', scattered)
  assert.equal(odd.accepted, scattered, `small overwrites: ${odd.text.slice(-400)}`)
  await verify(uri, 0x55, '4k', scattered)
  await verify(uri, 0x44, '16k', large.accepted)
  await verify(uri, 0x33, '4k', small.accepted.slice(-20))

  // Discarding succeeds for unwritten ranges, and frees the space of written ones.
  await tool('qemu-io', '-f', 'raw', '-c', 'discard 300M 600M', uri)
  await tool('qemu-io', '-f', 'raw', '-c', 'discard 0 32M', uri)
  await writeUntilAccepted(uri, 'write -P 0x66 400M 16M')
  await verify(uri, 0, '1M', [0, 31 << 20])

  await demo.json('p1', 'export', 'delete', String(id))
  const deleted = await demo.shoal('p1', 'volume', 'delete', 'big', '--purge', '--confirm', 'big')
  assert.is(deleted.code, 0, deleted.stderr)
  await writeUntilAccepted(demo.uri, 'write -P 0x55 0 16M')
})

async function ownDisk(): Promise<string> {
  const disks = await demo.json<{ id: number; peer: string }[]>('p1', 'disk', 'list')
  return String(disks.find(one => one.peer === 'p1')!.id)
}

/** Returns `count` evenly spaced byte offsets. `from` and `every` are in `unit`. */
function steps(from: number, count: number, unit: 'k' | 'M', every = 1): number[] {
  const bytes = unit === 'k' ? 1024 : 1024 * 1024
  return Array.from({ length: count }, (_, i) => (from + i * every) * bytes)
}

/** Writes at each offset. Returns qemu-io's output and the offsets that were accepted. */
async function writes(uri: string, pattern: number, size: string, at: number[]) {
  const text = await qemuIo(
    uri,
    at.map(offset => `write -P ${pattern} ${offset} ${size}`),
  )
  const accepted = [...text.matchAll(/^wrote .* at offset (\d+)$/gm)].map(([, offset]) =>
    Number(offset),
  )
  return { text, accepted }
}

async function verify(uri: string, pattern: number, size: string, at: number[]): Promise<void> {
  const text = await qemuIo(
    uri,
    at.map(offset => `read -P ${pattern} ${offset} ${size}`),
  )
  assert.not.match(text, /failed/)
  assert.is([...text.matchAll(/^read .* at offset/gm)].length, at.length, text.slice(-400))
}

/** Returns qemu-io's output. Failed commands appear in the output and do not throw. */
async function qemuIo(uri: string, commands: string[]): Promise<string> {
  const args = commands.flatMap(command => ['-c', command])
  try {
    return await tool('qemu-io', '-f', 'raw', ...args, uri)
  } catch (thrown) {
    return (thrown as Error).message
  }
}

/** Retries a write until it succeeds, since space is reclaimed in the background. */
async function writeUntilAccepted(uri: string, command: string): Promise<void> {
  for (const end = Date.now() + hangGuardMs; ;) {
    try {
      await tool('qemu-io', '-f', 'raw', '-c', command, uri)
      return
    } catch (thrown) {
      if (Date.now() > end) throw thrown
      await new Promise(resolve => setTimeout(resolve, 1_000))
    }
  }
}

test.run()
