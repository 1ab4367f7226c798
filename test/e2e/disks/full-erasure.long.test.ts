// Fills an erasure-coded pool of small disks. Large overwrites then compete for each store's reserve,
// and must wait for one another instead of failing.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { apiOf, createPolicy, createVolume, exportAt } from '../../helpers/cluster/api.ts'
import { DemoCluster, fio } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'

const test = suite('full erasure-coded pool')
const demo = new DemoCluster()
const api = (peer: string) => apiOf(demo.peer(peer).server)

before(test, async () => {
  await demo.up('--no-volume', '--disk-size', '256MiB')
  await demo.waitForCluster('three voters', 'p1', cluster => cluster.may_fail === 1)
  await createPolicy(api('p1'), 'ec', { ec: '2+1', pg_count: 4 })
})
test.after(() => demo.down())

async function open(peer: string): Promise<string> {
  await createVolume(api(peer), `on-${peer}`, 2 ** 30, 'ec')
  return (await exportAt(api(peer), `on-${peer}`, { limitMs: hangGuardMs })).uri
}

test('the overwrites of two volumes succeed at depth 8, and new blocks fail', async () => {
  const uris = [await open('p1'), await open('p2')]
  await qemuIo(uris[0]!, 'write 0 32M')
  const failure = await qemuIo(uris[1]!, 'write 0 512M').then(String, String)
  assert.match(failure, 'No space left on device')
  for (
    let mib = 32;
    await qemuIo(uris[0]!, `write ${mib}M 1M`).then(
      () => true,
      () => false,
    );
  )
    mib++

  const more = ['--bs=1M', '--size=32M', '--iodepth=8']
  await Promise.all(uris.map(uri => fio({ uri, rw: 'randwrite', more })))
  assert.match(await qemuIo(uris[0]!, 'write 900M 8M').then(String, String), 'No space left')
})

test.run()
