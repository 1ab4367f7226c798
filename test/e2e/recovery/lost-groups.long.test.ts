// Permanently loses a peer under a policy with one replica. The operator follows the advice of
// `shoal status`. The lost ranges then fail at once, the rest is intact, and the cluster is healthy.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'

interface Range {
  offset: number
  length: number
}

const sizeBytes = 64 << 20
const test = suite('lost placement groups')
const demo = new DemoCluster()
let uri = ''
let lost: Range[] = []
before(test, async () => {
  await demo.up('--peers', '4')
  await demo.json('p1', 'policy', 'create', 'one', '--replicas', '1')
  await demo.waitHealthy()
  await demo.json('p1', 'volume', 'create', 'v', '--size', '64MiB', '--policy', 'one')
  uri = (await demo.json<{ uri: string }>('p1', 'export', 'create', 'v', '--nbd')).uri
})
test.after(() => demo.down())

/** Returns the output of `qemu-io`, which includes its errors. */
function io(...commands: string[]): Promise<string> {
  const args = commands.flatMap(command => ['-c', command])
  return tool('sh', '-c', 'qemu-io -f raw "$@" 2>&1 || true', 'sh', ...args, uri)
}

const extents = Array.from({ length: 16 }, (_, index) => (index * sizeBytes) / 16)
const isLost = (at: number) => lost.some(one => one.offset <= at && at < one.offset + one.length)

test('status names the command that gives the groups up', async () => {
  assert.not.match(await io(...extents.map(at => `write -P 0x41 ${at} 8k`)), /failed/)
  await demo.act('kill', 'p4')
  await demo.waitFor('the advice', ({ reasons }) =>
    reasons.some(one => one.code === 'peer_down' && one.next.includes('shoal policy recover one')),
  )
  const args = ['policy', 'recover', 'one', '--allow-data-loss', '--confirm', 'one']
  const done = await demo.json<{ abandoned: number; volumes: { name: string }[] }>('p1', ...args)
  assert.ok(done.abandoned > 0)
  assert.equal(
    done.volumes.map(volume => volume.name),
    ['v'],
  )
})

test('the peer can be removed, and the cluster is healthy', async () => {
  await demo.waitFor('the restart', ({ volumes }) => volumes.blocked === 0)
  await demo.json('p1', 'peer', 'remove', 'p4', '--force', '--confirm', 'p4')
  const { reasons } = await demo.waitHealthy()
  assert.ok(reasons.some(one => one.code === 'ranges_lost'))
})

test('exactly the listed ranges fail, until they are overwritten or cleared', async () => {
  const shown = ['volume', 'show', 'v', '--damage']
  lost = (await demo.json<{ abandoned: { ranges: Range[] } }>('p1', ...shown)).abandoned.ranges
  const intact = extents.filter(at => !isLost(at))
  assert.not.match(await io(...intact.map(at => `read -P 0x41 ${at} 8k`)), /failed/)
  const failed = await io(...extents.filter(isLost).map(at => `read ${at} 8k`))
  assert.is(failed.match(/Input\/output error/g)?.length, extents.length - intact.length)

  const at = lost[0]!.offset
  assert.not.match(await io(`write -P 0x42 ${at} 4k`, `read -P 0x42 ${at} 4k`), /failed/)
  assert.match(await io(`read ${at + 4096} 4k`), 'Input/output error')
  await demo.json('p1', 'volume', 'clear-lost', 'v', '--confirm', 'v')
  assert.not.match(await io(`read -P 0x42 ${at} 4k`, `read -P 0 ${at + 4096} 4k`), /failed/)
})

test.run()
