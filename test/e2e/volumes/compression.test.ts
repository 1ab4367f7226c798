// Compresses a volume on three peers, and overwrites a part of it. compression.long.test.ts adds
// erasure coding, snapshots, resyncs and crashes.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { apiOf, createPolicy, exportAt, waitUntilServed } from '../../helpers/cluster/api.ts'
import { SharedCluster } from '../../helpers/cluster/shared-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { until } from '../../helpers/until.ts'

const test = suite('compression')
const demo = new SharedCluster()
const api = (peer: string) => apiOf(demo.peer(peer).server)
const params = { name: 'v' }
const MiB = 2 ** 20
let uri = ''

before(test, async () => {
  await demo.acquire()
  await createPolicy(api('p1'), 'small', { pg_count: 4 })
  await demo.json('p1', 'policy', 'set', 'small', '--compress')
  await demo.json('p1', 'volume', 'create', 'v', '--size=16MiB', '--policy=small')
  uri = (await exportAt(api('p1'), 'v', { limitMs: hangGuardMs })).uri
  await waitUntilServed(api('p1'), 'v', hangGuardMs)
})
test.after(() => demo.release())

test('a volume takes a sixteenth of its size, and keeps its data', async () => {
  await qemuIo(uri, 'write -P 1 0 8M')
  // The last writes are left out until the head has reported them as complete.
  await until('all data is compressed', async () => {
    const { used } = await demo.json<{ used: number }>('p2', 'volume', 'compress', 'v', '--wait')
    return used === MiB / 2
  })
  const { policies } = await api('p3').call('capacity.show')
  const { used, logical, stored } = policies.find(one => one.name === 'small')!
  assert.equal([used, logical, stored], [MiB / 2, 8 * MiB, 1.5 * MiB])
  await qemuIo(uri, 'write -P 2 4608 512', 'discard 1M 1M')
  await qemuIo(uri, ...reads)
})

const reads = ['-P 1 0 4608', '-P 2 4608 512', '-P 1 5k 1019k', '-P 0 1M 1M', '-P 1 2M 6M'].map(
  range => `read ${range}`,
)

test('compressed data stays readable after --no-compress', async () => {
  await demo.json('p1', 'volume', 'set', 'v', '--no-compress')
  const refused = await api('p1')
    .call('volume.compress', { params })
    .catch(error => error.code)
  assert.is(refused, 'conflict')
  await qemuIo(uri, ...reads)
  const { compressed, used } = await api('p1').call('volume.show', { params })
  assert.ok(!compressed && used! < MiB)
})

test.run()
