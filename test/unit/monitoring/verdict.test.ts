// Tests the verdict about a recorded minute, from the measurements to the sentence, and what a customer sees.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { ClusterState } from '../../../src/data/state.ts'
import { MinutePresenter } from '../../../src/services/monitoring/trends/minute-view.ts'
import type { Period, Subject } from '../../../src/services/monitoring/trends/period.ts'
import {
  addDisk,
  makePg,
  makePolicy,
  makeVolume,
  threePeers,
} from '../../helpers/fixtures/cluster-fixture.ts'
import {
  type Requests,
  recordMinute,
  type Scene,
  wholeMinute,
} from '../../helpers/fixtures/recorded-minutes.ts'

const test = suite('the verdict about a past minute')
const MiB = 2 ** 20
const db: Subject = { kind: 'volume', id: 1 }
const cluster: Subject = { kind: 'cluster', id: 0 }

/** Returns a cluster in which `far` has a disk of its own. */
function makeState(): ClusterState {
  const state = threePeers()
  state.policies.push({ ...makePolicy(2, 'apart', 1), pgs: [makePg(0, [addDisk(state, 3)])] })
  state.volumes.push(makeVolume(1, 'shop-db'), makeVolume(2, 'batch'), makeVolume(3, 'far', 2))
  for (const volume of state.volumes) volume.created_ms = 0
  return state
}

const state = makeState()
const usual: Requests = { iops: 200, us: 1_000 }
const quiet: Scene = { volumes: { 'shop-db': usual } }
const calm = [1, 2, 3].map(index => recordMinute(state, index, wholeMinute(quiet)))
const allDisks = (us: number) => ({ 1: us, 2: us, 3: us })

/** Returns a scene in which the requests of the database take 20 ms. */
function slow(own: Partial<Requests>, rest: Partial<Scene> = {}): Scene {
  return { ...rest, volumes: { 'shop-db': { iops: 50, us: 20_000, ...own }, ...rest.volumes } }
}

function viewOf(
  scenes: Scene[],
  { compared = calm, focus = db, prefix = null as string | null, now = state } = {},
) {
  return new MinutePresenter(now, recordMinute(state, 10, scenes), focus, prefix).view(compared, [])
}

const copying = makeState()
copying.policies[0]!.pgs[0] = { ...makePg(0, [1, 2, 3], [1, 2]), joining: { disk: 3, join_at: 2 } }
const batch: Requests = { iops: 400, us: 30_000, bytes: MiB }
const slowDisk = slow({ waitsFor: 3 }, { diskUs: { 3: 19_000 } })
const busyNeighbour = slow({}, { volumes: { batch }, diskUs: allDisks(15_000) })

const cases: [string, Scene, string, RegExp][] = [
  [
    'a quiet time',
    quiet,
    'none',
    /^It was not the storage: .* took 1ms on average, and usually take 1ms\.$/,
  ],
  ['an idle volume', { volumes: { batch } }, 'none', /shop-db sent no reads or writes/],
  [
    'a busy neighbour that does no harm',
    { volumes: { 'shop-db': usual, batch } },
    'none',
    /^It was not/,
  ],
  [
    'a slow disk',
    slowDisk,
    'disk',
    /20ms instead of the usual 1ms, because disk 3 on p3 was slow, and took 19ms instead of 300µs/,
  ],
  [
    'a slow disk beside a busy writer',
    { ...slowDisk, volumes: { ...slowDisk.volumes, batch } },
    'disk',
    /disk 3/,
  ],
  ['a slow link', slow({ waitsFor: 2 }, { rttUs: { 2: 18_000 } }), 'link', /from p1 to p2 .* 18ms/],
  ['a busy neighbour', busyNeighbour, 'neighbour', /because batch \(400 IOPS, 400MiB\/s\) kept/],
  [
    'a neighbour that reads from one disk',
    slow(
      { waitsFor: 1 },
      { volumes: { batch: { ...batch, kind: 'read' } }, diskUs: { 1: 19_000 } },
    ),
    'neighbour',
    /batch/,
  ],
  [
    'a busy volume on other disks',
    slow({}, { volumes: { far: batch } }),
    'disks',
    /waited for its disks/,
  ],
  [
    'a rebuild',
    { ...slowDisk, state: copying, diskRate: { 3: 80 * MiB } },
    'rebuild',
    /at 80MiB\/s/,
  ],
  [
    'a rebuild on a peer that does not report yet',
    { ...slowDisk, state: copying, silent: ['p3'] },
    'rebuild',
    /its disks\.$/,
  ],
  ['a slow disk that catches up', { ...slowDisk, state: copying }, 'disk', /disk 3/],
  ['a limit', slow({ waitsFor: 'limit' }), 'limit', /waited 20ms at its I\/O limit/],
  [
    'its own load',
    slow({ iops: 9_000 }, { diskUs: allDisks(9_000) }),
    'load',
    /^It was the volume's own load/,
  ],
  ['overlapping writes', slow({ waitsFor: 'queue' }), 'queue', /overlapping writes/],
  [
    'a disk whose own latency is usual',
    slow({ waitsFor: 2 }),
    'disks',
    /disk 2 on p2, which was not slow itself/,
  ],
  [
    'blocked I/O',
    slow({ iops: 0, inFlight: 4 }),
    'stall',
    /no request of shop-db completed for at least 50 s/,
  ],
  ['failed requests', slow({ ...usual, errors: 2 }), 'errors', /12 of the requests/],
]

for (const [what, scene, cause, summary] of cases) {
  test(`${what} gives the verdict ${cause}`, () => {
    const [verdict] = viewOf(wholeMinute(scene)).verdicts
    assert.is(verdict!.cause, cause, verdict!.summary)
    assert.match(verdict!.summary, summary)
  })
}

test('ten slow seconds are explained, although the mean of their minute is usual', () => {
  const brief = slow({ iops: 20, us: 45_000, waitsFor: 3 }, { diskUs: { 3: 44_000 } })
  const [verdict] = viewOf(wholeMinute(quiet).with(2, brief)).verdicts
  assert.match(verdict!.summary, /some requests of shop-db took .* because disk 3 on p3 was slow/)
})

test('a slowness in half of a minute is explained, although few requests were sent in it', () => {
  const link = slow({ us: 4_000, waitsFor: 2 }, { rttUs: { 2: 3_000 } })
  const [verdict] = viewOf([quiet, quiet, quiet, link, link, link]).verdicts
  assert.match(verdict!.summary, 'took 4ms instead of the usual 1ms, because the link')
})

test('a single request that hangs is a stall, although no percentile shows it', () => {
  const hung = slow({ ...usual, longestUs: 3e6, waitsFor: 2 })
  const { verdicts, slowest } = viewOf(wholeMinute(quiet).with(2, hung))
  assert.match(verdicts[0]!.summary, 'a request took 3s, waiting for disk 2 on p2')
  assert.equal(
    slowest.map(one => one.waited_for),
    ['disk 2 on p2'],
  )
})

test('a link is named although its probes have noticed only after the slowest sample', () => {
  const first = slow({ us: 21_000, waitsFor: 2 })
  const later = slow({ waitsFor: 2 }, { rttUs: { 2: 18_000 } })
  assert.is(viewOf(wholeMinute(later).with(0, first)).verdicts[0]!.cause, 'link')
})

test('a slowness that fills most of the compared minutes is not the usual', () => {
  const bad = [4, 5, 6, 7, 8, 9].map(index =>
    recordMinute(state, index, wholeMinute(busyNeighbour)),
  )
  const compared: Period[] = [...calm, ...bad]
  assert.is(viewOf(wholeMinute(busyNeighbour), { compared }).verdicts[0]!.cause, 'neighbour')
  const [after] = viewOf(wholeMinute(quiet), { compared }).verdicts
  assert.equal([after!.cause, after!.nearby_ms], ['none', 9 * 60_000])
})

test('the storage is not cleared without a past, or without figures from the peer', () => {
  assert.is(viewOf(wholeMinute(slow({})), { compared: [] }).verdicts[0]!.cause, 'unknown')
  assert.is(viewOf(wholeMinute(slowDisk), { compared: [] }).verdicts[0]!.cause, 'disk')
  const attached = makeState()
  attached.volumes[0]!.attachments = [{ peer: 1 } as never]
  const [verdict] = viewOf(wholeMinute({ ...quiet, silent: ['p1'], state: attached })).verdicts
  assert.match(
    verdict!.summary,
    'cannot tell: p1, where shop-db was in use, sent no figures for 60 s',
  )
})

test('the minute of a disk has the volumes that waited for it', () => {
  const scene = { ...slowDisk, volumes: { ...slowDisk.volumes, batch: { ...batch, waitsFor: 1 } } }
  const { verdicts, stats } = viewOf(wholeMinute(scene), { focus: { kind: 'disk', id: 3 } })
  assert.equal([verdicts.map(one => one.volume), stats.volumes.length], [['shop-db'], 1])
})

test('a customer learns the cause, but no name or figure of another volume', () => {
  const withEvents = makeState()
  const event = { id: 1, time_ms: 600_000, severity: 'info', code: 'x' } as const
  withEvents.events = [{ ...event, message: 'batch was resized', subject: 'volume 2' }]
  const other = { ...batch, longestUs: 90_000 }
  const scenes = wholeMinute({ ...slow({}, { volumes: { batch: other } }), state: withEvents })
  const { events, slowest } = viewOf(scenes, { focus: cluster })
  assert.equal([events.length, slowest.length], [1, 3])
  const view = viewOf(scenes, { focus: cluster, prefix: 'shop-' })
  assert.match(view.verdicts[0]!.summary, 'because other volumes kept its disks busy')
  assert.not.match(JSON.stringify(view), /batch/)
  assert.equal([view.stats.total.write.iops, view.stats.peers[0]!.write.iops], [50, 50])
  assert.equal(view.stats.disks, [])
})

test('the past follows a volume by its ID, and a later owner of its name does not get it', () => {
  const now = makeState()
  now.volumes = [makeVolume(9, 'shop-db'), makeVolume(2, 'renamed')]
  const names = (prefix: string | null) =>
    viewOf(wholeMinute(busyNeighbour), { focus: cluster, prefix, now }).stats.volumes.map(
      one => one.name,
    )
  assert.equal([names(null), names('shop-')], [['shop-db~1', 'renamed'], []])
})

test('a volume that was created later gets no verdict about the earlier owner of its name', () => {
  const now = makeState()
  now.volumes = [{ ...makeVolume(9, 'shop-db'), created_ms: 700_000 }]
  const [verdict] = viewOf(wholeMinute(slowDisk), {
    focus: { kind: 'volume', id: 9 },
    now,
  }).verdicts
  assert.is(verdict!.cause, 'unknown')
  assert.is(verdict!.summary, 'The recording cannot tell: the present shop-db was created later.')
})

test.run()
