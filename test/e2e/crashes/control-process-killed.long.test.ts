// Pauses and kills the two processes of a peer separately. I/O must not depend on the control
// process, and the control process must restart a dead data process.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { Load } from '../../helpers/clients/fio-load.ts'
import { apiOf, createVolume, exportAt, waitUntilServed } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { pause, resume } from '../../helpers/faults/pause.ts'
import { sleep } from '../../helpers/sleep.ts'

const test = suite('control process')
const demo = new DemoCluster()
before(test, async () => {
  await demo.up()
})
test.after(() => demo.down())

test('I/O continues while the control process is paused or dead, and it reconnects', async () => {
  const { pid, data_pid } = demo.peer('p1')
  const api = apiOf(demo.peer('p1').server)
  await waitUntilServed(api, 'demo', 60_000)
  // Only one process can write to a volume.
  await createVolume(api, 'second', 2 ** 20)
  const { uri } = await exportAt(api, 'second', { limitMs: 60_000 })
  const before = await served()
  const load = Load.verified(demo.uri, 18)
  const frozen = [pid!, demo.peer('p2').pid!]
  await pause(frozen)
  await writeAndRead(uri, 7)
  await sleep(10_000)
  await writeAndRead(uri, 8)
  resume(frozen)
  process.kill(pid!, 'SIGKILL')
  await writeAndRead(uri, 9)
  await demo.act('start', 'p1')
  assert.is.not(demo.peer('p1').pid, pid)
  assert.is(demo.peer('p1').data_pid, data_pid, 'the data process was not restarted')
  await load.end()
  await demo.waitHealthy()
  assert.equal(await served(), before, 'the attachment is unchanged')
  assert.equal(await downEvents(), [], 'no peer was declared down')
})

test('a dead data process is restarted, and serves the volume again', async () => {
  const { data_pid } = demo.peer('p1')
  process.kill(data_pid!, 'SIGKILL')
  await demo.waitHealthy(60_000)
  const up = await demo.up()
  assert.is.not(up.peers[0]!.data_pid, data_pid)
  assert.ok(up.volume?.uri)
})

/** Connects a new client without a control process. */
async function writeAndRead(uri: string, pattern: number): Promise<void> {
  const commands = ['write', 'read'].flatMap(op => ['-c', `${op} -P ${pattern} 0 1M`])
  await tool('qemu-io', '-f', 'raw', ...commands, uri)
}

interface Served {
  volume: string
  generation: number
  state: string
}

async function served(): Promise<Served[]> {
  const devices = await demo.json<Served[]>('p1', 'device', 'list')
  return devices.map(({ volume, generation, state }) => ({ volume, generation, state }))
}

async function downEvents(): Promise<string[]> {
  const events = await demo.json<{ message: string }[]>('p2', 'event', 'list')
  return events.filter(event => / is down/.test(event.message)).map(event => event.message)
}

test.run()
