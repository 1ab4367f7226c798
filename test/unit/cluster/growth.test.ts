// Tests what new disks, peers and class rules do to existing volumes, and that a dry run predicts it.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { driveLabelOf } from '../../../src/common/drive-labels.ts'
import { isLogLabel } from '../../../src/common/log-labels.ts'
import { type DiskClass, width } from '../../../src/data/state.ts'
import { fillOf } from '../../../src/services/cluster/capacity/disk-space.ts'
import type { TopologyChange } from '../../../src/services/cluster/planning/topology-change.ts'
import { classRuleOf } from '../../../src/state/documents/policy-classes.ts'
import { Dice } from '../../helpers/dice.ts'
import { GrowingCluster, MiB, newDisk, setDefault } from '../../helpers/fixtures/growing-cluster.ts'

const test = suite('growth of a cluster')

const small = { size: 100, written: 50 }
const ssds = (...peers: number[]) => peers.map(peer => newDisk(peer, 320))

/** Returns the distinct numbers of replicas that the PGs have on hard disks. */
function onHardDisks({ state, policy }: GrowingCluster): number[] {
  const isRotating = (id: number) => state.disks.find(disk => disk.id === id)!.class === 'hdd'
  return [...new Set(policy.pgs.map(pg => pg.members.filter(isRotating).length))]
}

function setClass(disk: number, kind: DiskClass): TopologyChange {
  return { type: 'disk_set', disk, weight: null, labels: null, class: kind }
}

async function risksOf(cluster: GrowingCluster, change: TopologyChange): Promise<string[]> {
  return (await cluster.dryRun(change)).risks.map(risk => risk.code)
}

test('hard disks take no replica of the default policy until it is made hybrid', async () => {
  const cluster = new GrowingCluster(ssds(1, 2, 3), small)
  const plan = await cluster.dryRun(newDisk(1, 1280, 'hdd'))
  assert.equal([plan.moved, plan.automatic], [0, ['policy default keeps its replicas on flash']])
  for (const peer of [1, 2, 3]) cluster.change(newDisk(peer, 1280, 'hdd'))
  assert.equal([cluster.copied, onHardDisks(cluster)], [0, [0]])
  assert.match(cluster.finding('disks_unused')!.next, '--class flash:1,hdd:2')
  const onFlash = cluster.available()
  cluster.change(setDefault({ class: 'hdd:2,flash:1' }))
  assert.equal(onHardDisks(cluster), [2])
  assert.ok(cluster.available() > 2.9 * onFlash, 'a third of the flash is needed')
  assert.equal(
    [cluster.finding('disks_unused'), cluster.finding('class_borrowed')],
    [undefined, undefined],
  )
  assert.ok(cluster.finding('log_device_advised'))
  assert.throws(() => cluster.change(setDefault({ copies: 2 })), /has 3 replicas, not 2/)
  assert.equal(await risksOf(cluster, setDefault({ class: 'flash:1,hdd:1' })), ['less_redundancy'])
})

test('keeping to flash never costs a replica', async () => {
  const cluster = new GrowingCluster(ssds(1, 2, 3), small)
  cluster.change(newDisk(3, 1280, 'hdd'))
  const loss = { type: 'disk_state', disk: 3, state: 'out' } as const
  assert.equal(await risksOf(cluster, loss), ['slower_media'])
  cluster.change(loss)
  assert.equal([onHardDisks(cluster), cluster.blockingLosses()], [[1], []])
  assert.ok(cluster.finding('class_borrowed'))
  cluster.change(newDisk(3, 320))
  assert.equal([onHardDisks(cluster), cluster.finding('class_borrowed')], [[0], undefined])
})

test('a server with only hard disks is offered to volumes on flash, and used by a new cluster', () => {
  const used = new GrowingCluster(ssds(1, 2), small)
  used.change(newDisk(3, 1280, 'hdd'))
  assert.equal([width(used.policy), used.copied], [2, 0])
  assert.match(used.finding('growth_postponed')!.next, '--class flash:2,hdd:1')
  const fresh = new GrowingCluster([...ssds(1, 2), newDisk(3, 1280, 'hdd')], small)
  assert.equal([width(fresh.policy), classRuleOf(fresh.state, fresh.policy)], [3, null])
})

test('hard disks need a confirmation if the policy does not keep them out', async () => {
  const cluster = new GrowingCluster(ssds(1, 2, 3), small)
  cluster.change(setDefault({ copies: 3 }))
  assert.equal(await risksOf(cluster, newDisk(1, 1280, 'hdd')), ['slower_media'])
})

test('a small third server adds space, and a replica only once it is large enough', async () => {
  for (const volume of [
    { size: 100, written: 100 },
    { size: 280, written: 10 },
  ]) {
    const cluster = new GrowingCluster(ssds(1, 2), volume)
    const before = cluster.available()
    assert.match(
      (await cluster.dryRun(newDisk(3, 96))).automatic[0]!,
      'does not change to 3 replicas',
    )
    cluster.change(newDisk(3, 96))
    assert.equal([width(cluster.policy), cluster.policy.min_in_sync], [2, 1])
    assert.ok(cluster.available() > before)
    assert.match(cluster.finding('growth_postponed')!.next, 'policy set default --replicas 3')
    const risk = volume.written === 100 ? 'no_space' : 'less_space'
    assert.equal(await risksOf(cluster, setDefault({ copies: 3 })), [risk])
    cluster.change(newDisk(3, 224))
    assert.equal([width(cluster.policy), cluster.policy.min_in_sync], [3, 2])
  }
})

test('the dry run of a resize shows the replica for which it makes room', async () => {
  const cluster = new GrowingCluster(ssds(1, 2), { size: 100, written: 100 })
  cluster.change(newDisk(3, 96))
  const resize = { type: 'disk_resize', disk: 3, size: 320 * MiB } as const
  const { automatic } = await cluster.dryRun(resize)
  assert.is(automatic[0], 'policy default keeps 3 replicas, one per peer')
  await checkChange(cluster, resize, 'the resize')
  assert.is(width(cluster.policy), 3)
})

test('a corrected class moves replicas only if another disk can take them', async () => {
  const cluster = new GrowingCluster(ssds(1, 2, 3), small)
  cluster.change(setDefault({ class: 'ssd' }))
  assert.equal(await risksOf(cluster, setClass(3, 'hdd')), [])
  await checkChange(cluster, setClass(3, 'hdd'), 'the correction')
  assert.equal([onHardDisks(cluster), cluster.copied, cluster.blockingLosses()], [[1], 0, []])
  cluster.change(newDisk(3, 320))
  assert.equal(onHardDisks(cluster), [0])
})

test('the default policy leaves hard disks that were replaced by flash, or were flash all along', async () => {
  const [replaced, corrected] = [0, 1].map(() => {
    const cluster = new GrowingCluster(
      [1, 2, 3].map(peer => newDisk(peer, 320, 'hdd')),
      small,
    )
    for (const disk of ssds(1, 2, 3)) cluster.change(disk)
    assert.is(classRuleOf(cluster.state, cluster.policy), 'hdd:3')
    return cluster
  })
  for (const disk of [1, 2, 3]) {
    await checkChange(replaced!, { type: 'disk_state', disk, state: 'out' }, 'the removal')
    await checkChange(corrected!, setClass(disk, 'ssd'), 'the correction')
  }
  for (const cluster of [replaced!, corrected!]) {
    assert.is(cluster.finding('class_borrowed'), undefined)
    cluster.change(newDisk(1, 1280, 'hdd'))
    assert.equal(onHardDisks(cluster), [0])
  }
})

test('a drain that does not fit needs a confirmation, even if an earlier one does not fit either', async () => {
  const cluster = new GrowingCluster(ssds(1, 2, 3, 4), { size: 270, written: 270 })
  cluster.state.disks[0]!.state = 'draining'
  const drain = { type: 'disk_state', disk: 2, state: 'draining' } as const
  assert.ok((await risksOf(cluster, drain)).includes('no_space'))
  assert.equal(await risksOf(cluster, { type: 'none' }), [])
})

test('a small second server does not take a whole replica', () => {
  const cluster = new GrowingCluster(ssds(1, 1), { size: 200, written: 200 })
  cluster.change(newDisk(2, 96))
  assert.equal([width(cluster.policy), cluster.policy.failure_domain], [2, 'disk'])
  assert.match(cluster.finding('growth_postponed')!.next, '--domain peer')
})

test('two partitions of one drive are one disk, for the default policy and for the status', () => {
  const partition = newDisk(1, 320, 'ssd', 'drive-of-disk-1')
  const cluster = new GrowingCluster([partition, partition], small)
  assert.is(width(cluster.policy), 1)
  assert.match(cluster.finding('single_replica')!.next, 'add a second drive')
  cluster.change(newDisk(1, 640))
  assert.ok(cluster.policy.pgs.every(pg => pg.members.length === 2 && pg.members.includes(3)))

  const mirrored = new GrowingCluster(ssds(1, 1), small)
  assert.not(mirrored.blockingLosses().includes('disk 1'))
  for (const disk of mirrored.state.disks) disk.labels = ['drive-of-disk-1']
  mirrored.change({ type: 'disk_set', disk: 1, weight: null, labels: ['new'] })
  assert.equal(mirrored.blockingLosses().slice(0, 2), ['disk 1', 'disk 2'])
  assert.ok(
    mirrored.policy.pgs.every(pg => pg.in_sync.length === 2),
    'no replica is dropped',
  )
  assert.match(mirrored.finding('copies_together')!.message, 'on one drive')
})

const logged = (...logs: string[]) =>
  logs.map(log => ({ ...newDisk(1, 320, 'hdd'), log: `log-on-${log}` }))

/** Returns the numbers of log drives that the PGs depend on. */
function logDrivesOf({ state, policy }: GrowingCluster): number[] {
  const logOf = (id: number) => state.disks.find(disk => disk.id === id)!.labels.find(isLogLabel)
  return [...new Set(policy.pgs.map(pg => new Set(pg.members.map(logOf)).size))]
}

test('the default policy of one peer keeps its replicas behind different log drives', () => {
  const cluster = new GrowingCluster(logged('a', 'a', 'b', 'b'), small)
  assert.equal([width(cluster.policy), logDrivesOf(cluster)], [2, [2]])
  assert.is(cluster.finding('copies_together'), undefined)
})

test('a single log drive costs no replica, and a second one separates them', async () => {
  const cluster = new GrowingCluster(logged('a', 'a'), small)
  assert.ok(cluster.policy.pgs.every(pg => pg.in_sync.length === 2))
  assert.match(cluster.finding('copies_together')!.message, 'behind one log device')
  const [added] = logged('b')
  const { moved } = await cluster.dryRun(added!)
  cluster.change(added!)
  assert.is(moved, cluster.policy.pg_count, 'the dry run knows that every PG needs the new disk')
  assert.equal([logDrivesOf(cluster), cluster.finding('copies_together')], [[2], undefined])
  cluster.change({ type: 'disk_state', disk: 3, state: 'out' })
  assert.ok(cluster.policy.pgs.every(pg => pg.in_sync.length === 2 && !pg.members.includes(3)))
})

test('a cluster that has shrunk to two servers gets advice to keep two replicas', () => {
  const cluster = new GrowingCluster(ssds(1, 2, 3), small)
  cluster.change({ type: 'disk_state', disk: 3, state: 'out' })
  assert.match(cluster.finding('degraded')!.next, 'shoal policy set default --replicas 2')
})

function randomChange(dice: Dice, { state }: GrowingCluster): TopologyChange {
  const disk = dice.pick(state.disks.filter(one => one.state !== 'out'))
  const size = dice.pick([64, 96, 320, 320, 1280])
  const draw = dice.below(24)
  if (draw < 9) return newDisk(dice.between(1, 5), size, dice.pick(['ssd', 'nvme', 'hdd']))
  if (draw < 11) return newDisk(disk.peer, size, disk.class, driveLabelOf(disk)!)
  if (draw < 14)
    return { type: 'disk_state', disk: disk.id, state: 'draining', drive: dice.chance(0.5) }
  if (draw < 16) return { type: 'disk_state', disk: disk.id, state: 'out' }
  if (draw < 18)
    return { type: 'peer_state', peer: `p${disk.peer}`, state: dice.pick(['in', 'draining']) }
  if (draw < 19) return { type: 'disk_set', disk: disk.id, weight: 2, labels: null }
  if (draw < 21) return setClass(disk.id, dice.pick(['ssd', 'nvme', 'hdd']))
  if (draw < 23) return { type: 'disk_resize', disk: disk.id, size: disk.size_bytes + size * MiB }
  return setDefault({ class: dice.pick(['flash:1,hdd:2', 'flash:1,hdd:1', 'any']) })
}

/** Makes the change unless it would not fit or would lose data, and compares the outcome with its dry run. */
async function checkChange(cluster: GrowingCluster, change: TopologyChange, what: string) {
  const { moved_bytes, effects, risks, warnings } = await cluster.dryRun(change)
  const { before, after } = effects[0]!
  if (warnings.some(one => one.code === 'no_space') || after.members === 0) return
  const isAddition = change.type === 'disk_add' || change.type === 'disk_resize'
  const { disks, peers, automatic_policy } = cluster.state
  // Replicas that wait to leave a draining disk take whatever disk is added.
  const isComplete = [...disks, ...peers].every(one => one.state === 'in')
  const wasOnFlash = !before.uses_hard_disks && automatic_policy !== null && isComplete
  const widthBefore = width(cluster.policy)
  const pgsBefore = cluster.policy.pg_count
  cluster.copied = 0
  cluster.onAutomaticStep = earlier => {
    const lost = cluster.blockingLosses().filter(loss => !earlier.includes(loss))
    assert.equal(lost, [], `${what}: an automatic step lowers what is survived`)
  }
  cluster.change(change)
  const { state, policy } = cluster
  const { before: now } = (await cluster.dryRun({ type: 'none' })).effects[0]!
  const outcome = {
    members: Math.min(...policy.pgs.map(pg => pg.members.length)),
    min_in_sync: policy.min_in_sync,
    class: classRuleOf(state, policy),
    uses_hard_disks: Math.max(...onHardDisks(cluster)) > 0,
    tolerates: now.tolerates,
    writes_tolerate: now.writes_tolerate,
  }
  const { available, ...predicted } = after
  assert.equal(outcome, predicted, what)
  // The leader splits PGs only after a first movement, whose rounding differs by a PG on each disk.
  const isSplit = policy.pg_count > pgsBefore
  const near = (actual: number, expected: number, figure: string) => {
    const slack = isSplit ? 0.1 * Math.max(expected, 40 * MiB) : 1024
    assert.ok(Math.abs(actual - expected) <= slack, `${what}: ${figure} ${actual}, not ${expected}`)
  }
  near(cluster.available(), available!, 'available')
  near(cluster.copied, moved_bytes, 'moved')
  if (!isAddition) return
  if (wasOnFlash && before.members === widthBefore)
    assert.not(outcome.uses_hard_disks, `${what}: the medium has changed`)
  assert.not(
    risks.some(risk => risk.code === 'less_redundancy'),
    what,
  )
  if (width(policy) === widthBefore) return
  const members = [...cluster.spaces()].filter(([id]) =>
    policy.pgs.some(pg => pg.members.includes(id)),
  )
  assert.ok(
    members.every(([, space]) => fillOf(space) < 0.8),
    `${what}: the growth fills a disk`,
  )
}

test('in random histories, every dry run is the outcome, and no automatic step does harm', async () => {
  const seeds = Number(process.env.SHOAL_GROWTH_SEEDS ?? 8)
  for (let seed = 1; seed <= seeds; seed++) {
    const dice = new Dice(seed)
    const volume = { size: dice.pick([120, 400]), written: dice.pick([20, 120]) }
    const cluster = new GrowingCluster([newDisk(1, 320, dice.pick(['ssd', 'ssd', 'hdd']))], volume)
    for (let step = 0; step < 10; step++) {
      const change = randomChange(dice, cluster)
      await checkChange(cluster, change, `seed ${seed}, step ${step}, ${JSON.stringify(change)}`)
    }
  }
})

test.run()
