// Moves a volume away from a peer that is paused or dead. The old holder must not get another write
// acknowledged.
import { readdirSync, readFileSync, statSync } from 'node:fs'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { openClient } from '../../helpers/clients/qemu-io.ts'
import { apiOf, retry } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'

const test = suite('takeover')
const demo = new DemoCluster()
before(test, async () => {
  await demo.up()
  await demo.waitForCluster('three voters', 'p1', cluster => cluster.may_fail === 1)
})
test.after(() => demo.down())

test('a paused peer is fenced by a takeover and cannot write after it resumes', async () => {
  await tool('qemu-io', '-f', 'raw', '-c', 'write -P 0x11 0 8M', demo.uri)
  const old = await openClient(demo.uri)
  await old.write(0, 0x22)
  const attempt = await demo.shoal('p2', 'export', 'create', 'demo', '--nbd', '--json')
  assert.is(attempt.code, 5, 'the lease of p1 is still valid')
  const refusal = JSON.parse(attempt.stdout).error
  assert.is(refusal.data.holder, 'p1')
  assert.match(refusal.why, /--takeover/)
  signalPeer('p1', 'SIGSTOP')
  await untilStopped(demo.peer('p1').data_pid!)
  try {
    const late = old.write(4096, 0x33)
    const startedAt = Date.now()
    const { uri } = await createAt('p2', 'demo', '--takeover')
    await tool('qemu-io', '-f', 'raw', '-c', 'write -P 0x44 0 8M', uri)
    console.log(`      writable elsewhere ${Date.now() - startedAt} ms after the command`)
    signalPeer('p1', 'SIGCONT')
    assert.is(await late, false, 'the late write is not acknowledged')
    assert.is(await old.write(8192, 0x55), false)
    old.close()
    await expectAll(uri, 0x44)
  } finally {
    signalPeer('p1', 'SIGCONT')
  }
  await demo.waitHealthy()
  const events = await demo.json<{ code: string }[]>('p1', 'event', 'list')
  assert.ok(events.some(event => event.code === 'attachment_fenced'))
  assert.is(
    (await demo.json<unknown[]>('p1', 'device', 'list')).length,
    0,
    'p1 released the volume',
  )
})

test('the volume of a killed peer can be exported without --takeover once its lease expires', async () => {
  const first = await createAt('p2', 'demo')
  await tool('qemu-io', '-f', 'raw', '-c', 'write -P 0x66 0 8M', first.uri)
  await demo.act('kill', 'p2')
  const startedAt = Date.now()
  const second = await createAt('p3', 'demo')
  await tool('qemu-io', '-f', 'raw', '-c', 'write -P 0x77 0 4M', second.uri)
  const ms = Date.now() - startedAt
  console.log(`      writable elsewhere ${ms} ms after the kill`)
  assert.match(
    await tool('qemu-io', '-f', 'raw', '-c', 'read -P 0x66 4M 4M', second.uri),
    /^(?!.*verification failed)/s,
  )
  await demo.act('start', 'p2')
  await demo.waitHealthy()
  await expectAll(second.uri, 0x77, '4M')
})

test('one request moves all exports of a peer, and a running peer loses them only on request', async () => {
  for (const [volume, flag] of [
    ['own', '--nbd'],
    ['vm', '--vhost-user'],
  ] as const) {
    await demo.json('p3', 'volume', 'create', volume, '--size', '4MiB')
    await demo.json('p3', 'export', 'create', volume, flag)
  }
  await demo.json('p3', 'snapshot', 'create', 'own@s')
  await demo.json('p3', 'export', 'create', 'own@s')
  const old = await openClient((await createAt('p3', 'demo')).uri)
  const maintenance = ['peer', 'maintenance', 'p3', 'on', '--force', '--exports-to', 'p2']
  assert.match(
    (await demo.shoal('p2', 'export', 'create', '--from', 'p3')).stderr,
    'p3 still holds',
  )
  assert.match(
    (await demo.shoal('p2', ...maintenance)).stderr,
    'disconnect the clients of 3 exports',
  )
  const planned = await demo.shoal('p2', 'export', 'create', '--from', 'p3', '--dry-run')
  assert.match(planned.stderr, '3 exports would move')
  const drain = ['peer', 'drain', 'p3', '--exports-to', 'p2', '--dry-run']
  const { export_move } = await demo.json<{ export_move: { exports: unknown[] } }>('p2', ...drain)
  assert.is(export_move.exports.length, 3)
  assert.is(await old.write(0, 0x77), true)

  const { stdout, stderr } = await demo.shoal('p2', ...maintenance, '--confirm', 'p3')
  assert.match(stderr, /3 exports moved\s+own@s stays/)
  assert.match(stdout, 'p2/run/nbd.d/own.sock')
  const back = await demo.shoal('p2', 'peer', 'drain', 'p2', '--exports-to', 'p3')
  assert.match(back.stderr, 'p3 is in maintenance')
  const all = await demo.json<{ volume: string; uri: string }[]>('p2', 'export', 'list')
  await expectAll(all.find(one => one.volume === 'demo')!.uri, 0x77, '4M')
  assert.is(await old.write(0, 0x88), false)
  old.close()

  await demo.act('kill', 'p2')
  const body = { from: 'p2', volumes: ['demo', 'own', 'vm'], dry_run: false }
  const move = () => apiOf(demo.peer('p1').server).call('export.move', { body })
  const moved = await retry(hangGuardMs, move)
  assert.equal(await move(), moved, 'the request can be repeated')
  const [plain, own, vm] = moved.exports
  await expectAll(plain!.uri, 0x77, '4M')
  assert.match(own!.uri, 'nbd.d/own.sock')
  await expectAll(own!.uri, 0, '4M')
  assert.ok(vm!.uri.startsWith(demo.peer('p1').dir) && statSync(vm!.uri).isSocket())
})

/** Exports a volume at `peer`, retrying while the holder's lease is valid. */
async function createAt(peer: string, volume: string, ...more: string[]): Promise<{ uri: string }> {
  for (const end = Date.now() + hangGuardMs; Date.now() < end;) {
    const result = await demo.shoal(peer, 'export', 'create', volume, '--nbd', '--json', ...more)
    if (result.code === 0) return JSON.parse(result.stdout)
    // Code 5 means that another peer holds the volume, and 7 that an election is in progress.
    assert.ok([5, 7].includes(result.code ?? 0), result.stdout + result.stderr)
    await new Promise(resolve => setTimeout(resolve, 200))
  }
  throw new Error(`${volume} was never free for ${peer}`)
}

async function expectAll(uri: string, byte: number, length = '8M'): Promise<void> {
  const read = await tool('qemu-io', '-f', 'raw', '-c', `read -P ${byte} 0 ${length}`, uri)
  assert.not.match(read, /verification failed/)
}

function signalPeer(name: string, signal: 'SIGSTOP' | 'SIGCONT'): void {
  const { pid, data_pid } = demo.peer(name)
  for (const one of [data_pid, pid]) process.kill(one!, signal)
}

/** Waits until every thread has stopped. SIGSTOP takes effect only once a thread is scheduled. */
async function untilStopped(pid: number): Promise<void> {
  const isStopped = (task: string) =>
    / [Tt] /.test(readFileSync(`/proc/${pid}/task/${task}/stat`, 'utf8').replace(/\(.*\)/, ''))
  while (!readdirSync(`/proc/${pid}/task`).every(isStopped))
    await new Promise(resolve => setTimeout(resolve, 10))
}

test.run()
