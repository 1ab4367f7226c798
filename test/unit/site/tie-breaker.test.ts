// Tests the records of a tie-breaker in a real directory, and what the status says about two
// voters.
import { mkdtempSync, readdirSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { systemClock } from '../../../src/common/clock.ts'
import { createLog } from '../../../src/common/log.ts'
import { Loops } from '../../../src/common/loop.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { type BackupObject, native, type ObjectContent } from '../../../src/native.ts'
import { DirectoryBucket } from '../../../src/services/buckets/bucket.ts'
import type { NewPlace } from '../../../src/services/buckets/places.ts'
import { voterFindings } from '../../../src/services/cluster/availability/voter-findings.ts'
import { tieBreakerView, votersView } from '../../../src/services/cluster/membership/voters.ts'
import { Secrets } from '../../../src/services/credentials/secrets.ts'
import { ClaimAttempts } from '../../../src/services/tie-breaker/claim-attempts.ts'
import { claimFindings } from '../../../src/services/tie-breaker/claim-findings.ts'
import { recordDivergence } from '../../../src/services/tie-breaker/divergence.ts'
import { TieBreakRecords } from '../../../src/services/tie-breaker/records.ts'
import { TieBreaker } from '../../../src/services/tie-breaker/tie-breaker.ts'
import { type Storage, storageOf } from '../../../src/state/documents/tie-break.ts'
import { startApi } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { until } from '../../helpers/until.ts'

const test = suite('tie-breaker')
const root = mkdtempSync(join(tmpdir(), 'shoal-tie-breaker-'))
test.after(() => rmSync(root, { recursive: true }))

const newDirectory = () => mkdtempSync(join(root, 'share-'))
const wanted = (generation: number, breaker: Storage, log_end = 2 ** 40) => ({
  generation,
  breaker,
  log_end,
})
const messageOf = (work: Promise<unknown>) => work.then(String, (error: Error) => error.message)

test('each generation has one winner, for any peer and any repetition', async () => {
  const share = newDirectory()
  const open = () => new TieBreakRecords(new DirectoryBucket(share), 'a')
  await open().prepare()
  const winners = await Promise.all([1, 2, 1, 2].map(peer => open().claim(7, peer)))
  assert.is(new Set(winners).size, 1)
  assert.is(await open().claim(8, 3 - winners[0]!), 3 - winners[0]!)
  assert.equal(readdirSync(join(share, 'tie-breaker-a')), [
    'generation-7',
    'generation-8',
    'marker',
  ])
})

test('a restored voter cannot win a generation that the other has left behind', async () => {
  const records = new TieBreakRecords(new DirectoryBucket(newDirectory()), 'a')
  await records.prepare()
  assert.is(await records.contest(9, 2), 2)
  assert.is(await records.contest(7, 1), 2)
  assert.is(await records.contest(8, 2), 2, 'the winner may repeat an earlier claim')
  assert.is(await records.contest(8, 1), 2)
  assert.is(await records.contest(12, 1), 1)
  assert.is(await records.contest(9, 2), 1, 'now the former winner is the old image')
})

test('the storage knows of every generation that has opened or was won', async () => {
  const share = newDirectory()
  const records = new TieBreakRecords(new DirectoryBucket(share), 'a')
  assert.match(await messageOf(records.hasGenerationAfter(0)), 'lacks its file')
  assert.match(await messageOf(records.recordOpened(7)), 'lacks its file')
  await records.prepare()
  const knownAfter = (...indexes: number[]) =>
    Promise.all(indexes.map(index => records.hasGenerationAfter(index)))
  assert.equal(await knownAfter(0), [false])
  await records.recordOpened(9)
  await records.recordOpened(7)
  assert.equal(await knownAfter(8, 9), [true, false])
  await records.contest(12, 2)
  assert.equal(await knownAfter(11, 12), [true, false])
})

test('a claim that hangs on a connection delays the next by 2 s, and its outcome is outdated', () => {
  const claims = new ClaimAttempts()
  const hung = claims.begin('s3', 0)!
  assert.not.ok(claims.begin('s3', 1_999))
  claims.begin('s3', 2_000)!.report({ generation: 8, winner: 1 })
  hung.report({ generation: 7, error: 'it does not respond' })
  assert.equal(claims.outcome, { generation: 8, winner: 1 })
})

test('a storage that hangs holds a bounded number of claims', () => {
  const claims = new ClaimAttempts()
  const timesMs = Array.from({ length: 100 }, (_, at) => at * 2_000)
  const onMount = timesMs.flatMap(ms => claims.begin('directory', ms) ?? [])
  assert.is(onMount.length, 1)
  assert.is(timesMs.filter(ms => claims.begin('s3', ms)).length, 30)
  onMount[0]!.end()
  assert.ok(claims.begin('directory', 200_000))
})

test('a directory that is not the tested one decides nothing', async () => {
  const mountPoint = newDirectory()
  const records = new TieBreakRecords(new DirectoryBucket(mountPoint), 'a')
  assert.match(await messageOf(records.claim(7, 1)), 'lacks its file')
  assert.equal(readdirSync(mountPoint), [])
})

/** Checks for an object and then writes it, so it refuses only a writer that comes later. */
async function createUnsafely(this: DirectoryBucket, key: string, object: BackupObject) {
  if (await this.get(key, new (native().BackupObject)(null, null))) return false
  await this.put(key, object, { bytes: 0 } as ObjectContent)
  return true
}

test('a storage that checks for an object and then writes it is refused', async () => {
  const bucket = Object.assign(new DirectoryBucket(newDirectory()), { create: createUnsafely })
  const records = new TieBreakRecords(bucket, 'a')
  assert.is(await messageOf(records.prepare()), 'this storage cannot be a tie-breaker')
})

test('a rehearsal fails on a storage that tests the condition before its space', async () => {
  const bucket = new DirectoryBucket(newDirectory())
  const records = new TieBreakRecords(bucket, 'a')
  await records.prepare()
  bucket.create = async key => {
    if (key.endsWith('/marker')) return false
    throw new Error('it is full')
  }
  await records.verify()
  assert.is(await messageOf(records.rehearse()), 'it is full')
})

test('rehearsals leave no object, or one an hour if they cannot delete', async () => {
  const share = newDirectory()
  const bucket = new DirectoryBucket(share)
  const records = new TieBreakRecords(bucket, 'a')
  await records.prepare()
  await records.rehearse()
  assert.equal(readdirSync(join(share, 'tie-breaker-a')), ['marker'])
  bucket.delete = () => Promise.reject(new Error('access denied'))
  for (let minute = 0; minute < 5; minute++) await records.rehearse()
  assert.is(readdirSync(join(share, 'tie-breaker-a')).length, 3)
})

/** Sets a directory as the tie-breaker of peer 1. Each call of `start` is a new control process. */
async function withStorage() {
  const fixture = await startApi(data => {
    data.state = { ...pairWith(), tie_break: null, policies: [], volumes: [] }
    data.state.disks.pop()
    data.selfId = 1
  })
  const { cluster, dir } = fixture
  const [paths, share] = [peerPaths(dir), newDirectory()]
  const secrets = new Secrets(cluster, paths)
  const started: Loops[] = []
  const start = () => {
    const context = { cluster, secrets, clock: systemClock, selfId: () => 1 }
    const service = new TieBreaker(context, paths)
    const loops = new Loops(systemClock, createLog('error'))
    service.start(loops)
    started.push(loops)
    return Object.assign(service, { loops })
  }
  await start().set({ url: `file://${share}` } as NewPlace)
  const storage = storageOf(await cluster.state(0))!
  const close = () => {
    for (const loops of started) loops.stop()
    return fixture.close()
  }
  const records = new TieBreakRecords(new DirectoryBucket(share), storage.id)
  const folder = join(share, `tie-breaker-${storage.id}`)
  return { cluster, mutate: fixture.mutate, start, storage, records, folder, close }
}

test('after a restore of the storage, a loser stays one and a check repairs the records', async () => {
  const { cluster, start, storage, records, folder, close } = await withStorage()
  try {
    await records.claim(1_001, 2)
    for (const generation of [1_000, 1_001]) await start().claim(wanted(generation, storage))
    for (const generation of [1_000, 1_001]) rmSync(join(folder, `generation-${generation}`))
    const restarted = start()
    await restarted.claim(wanted(1_001, storage))
    assert.is(await records.winner(1_001), null, 'the loser has not claimed again')
    restarted.loops.wake()
    await until('two events', async () => {
      const { events } = await cluster.state(0)
      return events.filter(event => event.code === 'tie_breaker_repaired').length === 2
    })
    assert.equal([await records.winner(1_000), await records.winner(1_001)], [1, 2])
  } finally {
    await close()
  }
})

test('a peer that was given up in a recovery wins no claim, even if it ran alone', async () => {
  const { mutate, start, storage, records, close } = await withStorage()
  const winnerWith = async (holder: number | null) => {
    const generation = { number: 7, is_open: holder === null, holder }
    await mutate(state => Object.assign(state.tie_break!, { generation }))
    const service = start()
    await service.claim(wanted(7, storage))
    return service.lastClaim
  }
  try {
    assert.equal(await winnerWith(1), { generation: 7, winner: 1 })
    await records.recordIncarnation(2, 2)
    for (const holder of [1, null])
      assert.equal(await winnerWith(holder), { generation: 7, winner: 2 })
    assert.match(await messageOf(records.recordIncarnation(1, 1)), 'a later recovery')
  } finally {
    await close()
  }
})

test('a voter that runs alone records its progress, and an older image of it is not confirmed', async () => {
  const { cluster, mutate, start, storage, records, close } = await withStorage()
  const winnerAt = async (logEnd: number) => {
    const service = start()
    service.loops.stop()
    await service.claim(wanted(7, storage, logEnd))
    return (service.lastClaim as { winner: number }).winner
  }
  try {
    const service = start()
    const generation = { number: 7, is_open: false, holder: 1 }
    await mutate(state => Object.assign(state, { tie_break: { breaker: storage, generation } }))
    const { index, incarnation } = await cluster.state(0)
    const image = { peer: 1, incarnation, index: index - 1 }
    service.loops.wake()
    await until('the record', () => records.hasProgressAfter(image))
    service.loops.stop()
    assert.equal([await winnerAt(index - 1), await winnerAt(2 ** 40)], [2, 1])

    await records.recordProgress({ ...image, index })
    assert.not.ok(await records.hasProgressAfter({ ...image, index }))
    assert.not.ok(await records.hasProgressAfter({ ...image, peer: 2 }))
    assert.not.ok(await records.hasProgressAfter({ ...image, incarnation: incarnation + 1 }))
  } finally {
    await close()
  }
})

test('a recovered peer records its incarnation, and still wins', async () => {
  const { mutate, start, storage, records, close } = await withStorage()
  try {
    const service = start()
    await mutate(state => Object.assign(state, { incarnation: 2 }))
    service.loops.wake()
    await until('the record', async () => (await records.lastRecovery()) !== null)
    assert.equal(await records.lastRecovery(), { peer: 1, incarnation: 2 })
    await service.claim(wanted(1_000, storage))
    assert.equal(service.lastClaim, { generation: 1_000, winner: 1 })
  } finally {
    await close()
  }
})

test('a storage that stops being exclusive is reported, and is not used again', async () => {
  const { cluster, start, storage, records, close } = await withStorage()
  const { create } = DirectoryBucket.prototype
  try {
    DirectoryBucket.prototype.create = createUnsafely
    start().loops.wake()
    await until('the report', async () => tieBreakerView(await cluster.state()).state === 'failed')
    DirectoryBucket.prototype.create = create
    const restarted = start()
    await restarted.claim(wanted(1_000, storage))
    assert.match(JSON.stringify(restarted.lastClaim), 'two simultaneous writers have both won')
    assert.is(await records.winner(1_000), null)
  } finally {
    DirectoryBucket.prototype.create = create
    await close()
  }
})

/** Returns two voters whose checks of a directory have had these errors. */
function pairWith(...errors: (string | null)[]): ClusterState {
  const state = threePeers()
  const place = { type: 'directory', path: '/mnt/nas' } as const
  const breaker = { type: 'storage', id: 'a', place, sealed: '' } as const
  const documents = errors.map((error, at) => {
    const body = JSON.stringify({ id: 'a', error })
    return { key: `tie-breaker-check/${at + 1}`, version: 1, volume: null, body }
  })
  const tie_break = { breaker, generation: { number: 7, is_open: true, holder: null } }
  return {
    ...state,
    peers: state.peers.slice(0, 2),
    voters: [1, 2],
    documents,
    tie_break,
  }
}

const unseen = { presenceOf: () => undefined, isRunning: () => false }
const codesOf = (state: ClusterState) => voterFindings(state, 1, unseen).map(one => one.code)

test('a voter may fail only once both have shown that they can use the tie-breaker', () => {
  const summary = (state: ClusterState) => [
    tieBreakerView(state).state,
    votersView(state).mayFail,
    codesOf(state),
  ]
  assert.equal(summary(pairWith(null, null)), ['ready', 1, []])
  assert.equal(summary(pairWith(null)), ['pending', 0, ['tie_breaker_pending']])
  assert.equal(summary(pairWith(null, 'refused')), ['failed', 0, ['tie_breaker_failed']])
  assert.equal(codesOf({ ...pairWith(), voters: [1] }), ['single_voter'])
  assert.match(
    codesOf({ ...pairWith(), voters: [1], other_only_voter: 2 }).join(),
    'continued_twice',
  )
})

test('a peer that has continued alone too is reported until it is removed or follows', async () => {
  const { api, cluster, mutate, close } = await startApi(data => {
    data.state = { ...pairWith(), voters: [1], other_only_voter: 2, tie_break: null }
    data.state.peers[1]!.state = 'down'
    data.state.disks.pop()
    data.state.policies = []
    data.state.volumes = []
    data.selfId = 1
  })
  const adviceAfter = async (change: (state: ClusterState) => void) => {
    await mutate(change)
    await recordDivergence(cluster)
    return (await api.call('status.show')).reasons.map(one => `${one.code}: ${one.next}`).join()
  }
  try {
    await recordDivergence(cluster)
    const stopped = await adviceAfter(state => Object.assign(state, { other_only_voter: null }))
    assert.match(stopped, 'continued_twice: keep it stopped')
    assert.not.match(stopped, '--existing')
    await adviceAfter(state => Object.assign(state.peers[1]!, { state: 'in' }))
    const down = await adviceAfter(state => Object.assign(state.peers[1]!, { state: 'down' }))
    assert.match(down, '--existing')
  } finally {
    await close()
  }
})

test('continue-alone is offered only to a peer that has every change', () => {
  const adviceWith = (is_open: boolean, holder: number | null, voters = [1, 2]) => {
    const tie_break = {
      breaker: { type: 'operator' as const },
      generation: { number: 7, is_open, holder },
    }
    return voterFindings({ ...pairWith(), reachable: false, tie_break, voters }, 1, unseen)[0]!.next
  }
  assert.match(adviceWith(true, null), 'shoal cluster continue-alone')
  assert.match(adviceWith(false, 2, [2]), 'p2 may have continued alone')
  assert.match(adviceWith(false, 2), /p2 may have continued alone.*shoal cluster recover/)
})

test('the outcome of a claim is reported only for the current generation', () => {
  const state = { ...pairWith(null, null), reachable: false }
  assert.is(claimFindings(state, 1, { generation: 7, winner: 2 })[0]!.code, 'tie_break_lost')
  const [won] = claimFindings(state, 1, { generation: 7, winner: 1 })
  assert.match(won!.next, /^start p2; .*shoal cluster vouch$/)
  assert.equal(claimFindings(state, 1, { generation: 6, winner: 2 }), [])
})

test('an only voter that waits after its start says why', () => {
  const generation = { number: 7, is_open: false, holder: 1 }
  const alone = { ...pairWith(), reachable: false, voters: [1] }
  const state = { ...alone, tie_break: { ...alone.tie_break!, generation } }
  assert.equal(claimFindings(state, 1, { generation: 7, winner: 1 }), [])
  assert.match(claimFindings(state, 1, { generation: 7, winner: 2 })[0]!.message, 'was restored')
  const [failed] = claimFindings(state, 1, { generation: 7, error: 'it does not respond' })
  assert.match(failed!.next, /^repair the access .* start p2; .*shoal cluster continue-alone$/)
  const tie_break = { breaker: { type: 'operator' as const }, generation }
  const [asked] = claimFindings({ ...state, tie_break }, 1, undefined)
  assert.match(asked!.next, /^start p2; .*shoal cluster continue-alone$/)
})

test('the summary names a policy that would block on one peer', () => {
  const state = pairWith(null, null)
  for (const pg of state.policies[0]!.pgs) pg.members = [1, 2]
  assert.match(tieBreakerView(state).safety, 'too few replicas for the policy default')
  state.policies[0]!.min_in_sync = 1
  assert.match(tieBreakerView(state).safety, 'either of the voters p1, p2 can fail')
})

test.run()
