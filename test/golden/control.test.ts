// Checks the requests that the control process sends, and how it decodes replies and events
// (docs/internals/formats/control.md). The golden tests of native/crates/runtime check the other
// side against the same two files.
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { systemClock } from '../../src/common/clock.ts'
import type { ShoalError } from '../../src/common/errors.ts'
import { DataClient } from '../../src/data/client.ts'
import { FrameDecoder } from '../../src/data/frame.ts'
import type { DataEvent, DataMethods, MethodName } from '../../src/data/protocol.ts'
import { checkGolden, readGolden } from './golden.ts'

const control = suite('golden: control socket')

const address = { role: 'data', address: '192.0.2.1:7400' } as const
const place = {
  peer_name: 'p1',
  addresses: [address],
  domains: { rack: 'r1', zone: 'z1' },
}

/**
 * One request per method. The golden file has replies to `hello`, which the client sends by itself,
 * and to the first three of these.
 */
const requests: { [M in Exclude<MethodName, 'hello'>]: DataMethods[M]['params'] } = {
  propose: {
    command: { type: 'remove_disk', disk: 3 },
    proposal_id: '0123456789abcdef0123456789abcdef',
  },
  'volume.attach': { volume: 'v', via: 'auto', read_only: false, queues: 2, takeover: false },
  'volume.detach': { volume: 'w', force: false },
  'cluster.init': { name: 'c', ...place },
  'cluster.token': { ttl_ms: 3_600_000, addresses: [address] },
  'cluster.join': { token: 'shoal1-AAAA', witness: false, client: false, ...place },
  'cluster.recover': { name: 'c' },
  'cluster.recover_from_disks': { disks: ['/dev/sdb'], name: null, dry_run: true, ...place },
  'cluster.leave': {},
  'state.get': { known: 'tag' },
  'disk.probe': { path: '/dev/sdb' },
  'disk.add': {
    path: '/srv/shoal/disk1',
    size: 2 ** 31,
    class: 'ssd',
    wipe: false,
    existing: false,
    reserve: true,
  },
  'disk.list': {},
  'disk.check': { disk_id: 3 },
  'disk.remove': { disk_id: 3 },
  'export.create': { volume: 'v', kind: 'nbd', socket: '/run/nbd.sock', takeover: true },
  'export.delete': { export_id: 4, force: true },
  'volume.bench': {
    volume: 'v',
    writes: false,
    random: true,
    block_bytes: 4096,
    depth: 8,
    seconds: 10,
  },
  'volume.scrub': { volume: 'v' },
  'volume.usage': { volume: 'v' },
  'device.list': {},
  'status.get': { elsewhere: true },
  'metrics.get': {},
  'slow.list': { limit: 20 },
  'disk.resize': { disk_id: 3, size: 2 ** 32 },
  'net.check_mtu': {},
  'net.paths': { elsewhere: true },
  'net.set_networks': { replication: ['192.0.2.0/24'], fallback: [] },
  'net.ask_voters': {},
  shutdown: { deadline_ms: 30_000 },
  'store.usage': { volume: 'v' },
  'log.take': {},
  'log.offer': { delta: 'AQID' },
  'log.arrivals': {},
  'state.barrier': {},
  'history.list': { before: 9 },
  'counters.get': {},
  'time.get': {},
  'policy.usage': {},
  'iscsi.seal': { secret: 's', mutual_secret: null },
  'iscsi.status': { volume: 5 },
  'iscsi.reservations': { volume: 5 },
  'iscsi.clear': { volume: 5 },
  'key.set': { key: 'k' },
  'key.import': { key: 'k' },
  'key.generate': {},
  'secret.seal': { sealing_key: '09'.repeat(32), secret: 's' },
  'secret.open': { sealed: ['box'] },
  'volume.rows': { volume: 5, policy: 2 },
  'iscsi.low_space': { volumes: [5] },
  'volume.stacks': { volume: 5, stacks: [[5], [5, 7]] },
  'disk.pace_scrubs': { interval_ms: null, closed_minutes: 1_080, wait_ms: 60_000 },
  'cluster.continue_alone': {},
  'cluster.claimed': { generation: 7, breaker: { type: 'operator' }, winner: 2 },
  'cache.add': { path: '/srv/shoal/cache', size: 2 ** 30, wipe: false },
  'cache.get': {},
  'cache.remove': {},
  'cluster.announce_authority': { seed: '07'.repeat(32), ca: 'pem' },
  'client.list': {},
  'volume.usages': { volumes: [1, 2] },
  'device.stuck': {},
  'device.fail': { volume_id: 5 },
  'disk.wipe': { disk_id: 3, roots: [[5, 1024]] },
  'peer.vouch': {},
}

const headerBytes = 4

/** Formats one frame per line: the four header bytes in hexadecimal, then the JSON. */
function formatFrames(bytes: Buffer): string {
  let lines = ''
  for (let at = 0; at < bytes.length;) {
    const end = at + headerBytes + bytes.readUInt32LE(at)
    const body = bytes.subarray(at + headerBytes, end)
    lines += `${bytes.toString('hex', at, at + headerBytes)} ${body.toString('utf8')}\n`
    at = end
  }
  return lines
}

function parseFrames(lines: string): Buffer[] {
  return lines
    .trimEnd()
    .split('\n')
    .map(line => {
      const blank = line.indexOf(' ')
      const header = Buffer.from(line.slice(0, blank), 'hex')
      return Buffer.concat([header, Buffer.from(line.slice(blank + 1))])
    })
}

/**
 * Starts a server that replies to `hello` at once and sends the other golden frames after the last
 * request. It collects the bytes that it receives.
 */
async function listen(path: string): Promise<{ received: Buffer[]; close: () => void }> {
  const [hello, ...rest] = parseFrames(readGolden('control-answers.txt'))
  const received: Buffer[] = []
  const server = createServer(socket => {
    const decoder = new FrameDecoder()
    let count = 0
    socket.on('data', (chunk: Buffer) => {
      received.push(chunk)
      for (const { method } of decoder.push(chunk)) {
        if (method === 'hello') socket.write(hello!)
        if (++count === 1 + Object.keys(requests).length) socket.write(Buffer.concat(rest))
      }
    })
  })
  server.listen(path)
  await once(server, 'listening')
  return { received, close: () => server.close() }
}

control('encodes every request and decodes replies and events', async () => {
  const dir = mkdtempSync(join(tmpdir(), 'shoal-golden-'))
  const socketPath = join(dir, 'data.sock')
  const { received, close } = await listen(socketPath)
  const events: DataEvent[] = []
  const allEventsReceived = Promise.withResolvers<void>()
  const onEvent = (event: DataEvent) => {
    if (events.push(event) === 6) allEventsReceived.resolve()
  }
  const init = { socketPath, clock: systemClock, onEvent, onClose: () => undefined }
  const { client, hello } = await DataClient.connect(init)
  const replies = Object.entries(requests).map(([method, params]) =>
    client.request(method as MethodName, params as never).catch((error: ShoalError) => error),
  )
  const results = await Promise.all(replies.slice(0, 3))
  await allEventsReceived.promise
  client.close()
  await Promise.all(replies)
  close()
  rmSync(dir, { recursive: true })
  checkGolden('control-requests.txt', formatFrames(Buffer.concat(received)))
  assert.equal([hello.protocol, hello.version, hello.peer_id], [1, '0.1.0', null])
  checkReplies(results)
  assert.equal(events, expectedEvents)
})

function checkReplies([proposed, attached, detached]: unknown[]): void {
  assert.equal(proposed, { outcome: { applied: { type: 'disk', disk: 3 } }, index: 12 })
  const { code, message, data } = attached as ShoalError
  assert.equal([code, message], ['conflict', 'p2 has it attached'])
  assert.equal(data, { code: 'attached', volume: 1, peer: 2, generation: 9 })
  assert.is((detached as ShoalError).code, 'not_found')
}

const expectedEvents: DataEvent[] = [
  { event: 'state.changed', data: { index: 12, map_epoch: 5, tables: ['volumes'] } },
  { event: 'sessions.changed', data: {} },
  { event: 'head.changed', data: { volume: 'v', state: 'active' } },
  {
    event: 'store.changed',
    data: { disk_id: 3, state: 'fenced', reason: 'it is read-only' },
  },
  {
    event: 'event',
    data: {
      severity: 'error',
      code: 'store_fenced',
      message: 'disk 3 is out: it is read-only',
      subject: 'disk:3',
    },
  },
  {
    event: 'task',
    data: {
      id: '/srv/shoal/disk1',
      kind: 'disk_prepare',
      done: 4096,
      total: 8192,
      unit: 'bytes',
      state: 'running',
      message: null,
    },
  },
]

control.run()
