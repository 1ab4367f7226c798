// Upgrades two peers of release 1.0 whose disaster recovery is unfinished, which is refused at first. The
// cluster then gets a tie-breaker, and a reinstalled peer keeps its disk.
import { mkdirSync, renameSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { peerPaths } from '../../../src/common/paths.ts'
import { packageRoot } from '../../../src/common/version.ts'
import { before } from '../../helpers/before.ts'
import { apiOf, retry } from '../../helpers/cluster/api.ts'
import { isHealthy } from '../../helpers/cluster/health.ts'
import { ModelledCluster } from '../../helpers/cluster/rescue.ts'
import { noise } from '../../helpers/cluster/site.ts'
import { builtRelease, expectRefusedStart } from '../../helpers/cluster/versions.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { runShoal } from '../../helpers/run-shoal.ts'
import { until } from '../../helpers/until.ts'

const test = suite('upgrade of two servers from release 1.0')
const demo = new ModelledCluster(join(builtRelease('1.0').dir, 'bin/shoal'))
demo.entry = 'p2'

/** Runs a command of this version, and returns its output. */
async function run(line: string, server = demo.peer('p2').server): Promise<string> {
  const { code, stdout, stderr } = await runShoal(line.split(' '), {
    env: { SHOAL_SERVER: server },
  })
  assert.is(code, 0, `${line}: exit ${code}\n${stdout}${stderr}`)
  return stdout
}

const write = (seed: number) =>
  demo.write('v', demo.images.get('v')!, seed << 16, noise(seed, 1 << 16))
const verify = () => demo.assertContent('v', demo.images.get('v')!)
const waitHealthy = () => until('health', async () => isHealthy(await demo.api.call('status.show')))

before(test, async () => {
  await demo.up('--peers', '2', '--disk-size', '128MiB', '--no-volume')
  await demo.create('v', 8, '--policy default')
  await write(1)
  await demo.act('kill', 'p1')
  await demo.run('cluster recover --confirm demo')
  await demo.waitForInventory('p2')
})
test.after(() => demo.down())

test('an unfinished recovery is refused with the remedy, and nothing is changed', async () => {
  await demo.act('stop', 'p2')
  await expectRefusedStart(demo, 'p2', packageRoot, 'shoal cluster finish-recovery')
})

test('release 1.0 finishes it, and both peers are upgraded', async () => {
  for (const peer of ['p2', 'p1']) await demo.act('start', peer)
  await until('the end of the recovery', () =>
    demo.run('cluster finish-recovery --confirm demo').then(Boolean),
  )
  for (const peer of ['p1', 'p2']) {
    await waitHealthy()
    await demo.act('stop', peer)
    await run(`demo start ${peer} --dir ${demo.dir}`)
  }
  await waitHealthy()
  await run('cluster upgrade')
  await verify()
})

test('with a tie-breaker, one peer continues alone', async () => {
  mkdirSync(join(demo.dir, 'quorum'))
  await run(`cluster tie-breaker file://${join(demo.dir, 'quorum')}`)
  await waitHealthy()
  await demo.act('kill', 'p1')
  await write(2)
  await verify()
})

test('the other is reinstalled under its name, and keeps its disk', async () => {
  const listDisks = async () =>
    (await demo.api.call('disk.list')).map(one => `${one.id} ${one.peer}`)
  const disksBefore = await listDisks()
  const disk = join(demo.dir, 'kept-disk')
  renameSync(join(demo.peer('p1').dir, 'disks/disk1'), disk)
  const server = `unix:${peerPaths((await demo.startNonMember('p1', 'reinstalled')).dir).apiSocket}`
  const { token } = await retry(hangGuardMs, () =>
    demo.api.call('cluster.token', { body: { ttl_ms: 600_000, replace: 'p1' } }),
  )
  await apiOf(server).call('cluster.join', { body: { token, witness: false } })
  await run(`disk add ${disk} --existing --confirm p1.lost`, server)
  await run('peer remove p1.lost --confirm p1.lost')
  await waitHealthy()
  assert.equal(await listDisks(), disksBefore)
  await verify()
})

test.run()
