// Slows down one part of a cluster at a time. The ladder of `shoal qualify` must name that part.
import { execFileSync } from 'node:child_process'
import { getPriority } from 'node:os'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { FaultyDisk } from '../../helpers/faults/faulty-disk.ts'
import { LinkFaults } from '../../helpers/faults/links.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { localFlags, QualifyRun } from '../../helpers/scenarios/qualify-run.ts'

requireRoot('network namespaces')
// The machine's own drive must not be the limit.
process.env.TMPDIR = '/dev/shm'
const test = suite('qualify: limits')
const net = new NetCluster({ peers: 3, diskBytes: 256 * 2 ** 20 })
before(test, () => net.up())
test.after(() => net.down())

async function assertLimit(cause: string): Promise<void> {
  const run = await QualifyRun.start(net.peer('p1').api, ...localFlags(net), '--runtime', '500ms')
  const { conclusion, remarks, ladder } = await run.finish('passes')
  // The conclusion also depends on the threads, which the printed report omits.
  console.log(JSON.stringify(ladder))
  assert.is(conclusion.message, `Writes are limited by ${cause}.`)
  assert.match(JSON.stringify(remarks), 'no drive was found beneath disk 1 on peer 1')
}

test('a throttled drive', async () => {
  const { path } = await net.peer('p1').api.call('disk.show', { params: { id: 2 } })
  await net.stop('p2')
  // One command commits many small writes, so a higher rate would hardly slow them down.
  const drive = await FaultyDisk.over(path, [], 8)
  try {
    await net.start('p2')
    await assertLimit('disk 2 on peer 2')
  } finally {
    await net.stop('p2')
    await drive.end()
    await net.start('p2')
  }
})

test('a busy core', async () => {
  await net.stop('p2')
  // The loop ends with the peer.
  const compete = 'while kill -0 $$; do :; done & exec "$@"'
  await net.start('p2', ['taskset', '--cpu-list', '0', 'sh', '-c', compete, 'sh'])
  await net.waitHealthy(120_000)
  // The data process has its own session, which Linux may schedule as a group (sched(7)).
  const lower = 'renice -n $0 $(ls task) && if [ -e autogroup ]; then echo 10 >autogroup; fi'
  execFileSync('sh', ['-c', lower, `${getPriority() + 10}`], {
    cwd: `/proc/${net.pids('p2').data}`,
  })
  await assertLimit('a busy core on peer 2').finally(async () => {
    await net.stop('p2')
    await net.start('p2')
  })
})

// This is last, because the cluster may exclude the slow peer for minutes.
test('a slow link', async () => {
  const links = new LinkFaults(net)
  links.limitRate('p3', 10)
  await assertLimit('the network port of peer 3').finally(() => links.repair())
})

test.run()
