// Tests which backups `shoal backup restore --all` and `--group` choose.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import {
  type Backup,
  chooseAll,
  chooseForCluster,
  chooseGroup,
  formerMembers,
  laterThanGroup,
} from '../../../src/services/protection/backups/restore-choice.ts'

const test = suite('selection of restores')

/** Parses words like `a@1`. The number is the name and the ID of the snapshot, and the letter the volume. */
function backups(words: string, fields: Partial<Backup> = {}): Backup[] {
  return words.split(' ').map(name => {
    const [volume, snapshot] = name.split('@') as [string, string]
    const ids = { volume_id: volume.charCodeAt(0), snapshot_id: Number(snapshot), cluster_id: 'c' }
    const rest = {
      target: 't',
      lineage: `${fields.cluster_id ?? 'c'}-${fields.volume_id ?? ids.volume_id}`,
      state: 'ok',
      signed: true,
      taken_at: '',
      group_size: null,
    }
    return { name, volume, snapshot, ...ids, ...rest, ...fields } as Backup
  })
}

const chosen = (all: Backup[]) => chooseAll(all).map(one => one.skip?.state ?? one.backup.name)
const group = (all: Backup[], snapshot: string | null = null, acceptsDamage = false) =>
  chooseGroup(all, { target: 't', volume: 'a', snapshot }, acceptsDamage).map(one => one.name)

test('a renamed volume is restored once, under its latest name', () => {
  assert.equal(chosen(backups('a@1 a@4 b@2 c@3', { volume_id: 7 })), ['a@4', 'renamed', 'renamed'])
  const reused = [
    ...backups('a@1', { volume_id: 7 }),
    // It was restored from the first, and so has its lineage.
    ...backups('a@3', { lineage: 'c-7' }),
    ...backups('b@2', { volume_id: 7 }),
  ]
  assert.equal(chosen(reused), ['a@3', 'b@2'])
  const foreign = [
    ...backups('a@1', { volume_id: 7, cluster_id: 'd' }),
    ...backups('b@2', { volume_id: 7 }),
  ]
  assert.equal(chosen(foreign), ['a@1', 'b@2'])
  assert.equal(chosen(backups('a@1 b@2', { volume_id: null, snapshot_id: null })), ['a@1', 'b@2'])
})

test('the volumes of a group are never restored from different instants', () => {
  const torn = [...backups('a@1 a@2 b@1', { group_size: 2 }), ...backups('c@3')]
  assert.equal(chosen(torn), ['failed', 'failed', 'c@3'])
  assert.equal(group(torn), ['a@1', 'b@1'])
  assert.throws(() => group(torn, '2'), /incomplete or damaged/)
  assert.equal(chosen(backups('a@1 a@2 b@1 b@2', { group_size: 2 })), ['a@2', 'b@2'])
  assert.throws(() => group(backups('a@1 b@1')), /no complete group backup/)
})

test('a member that was restored under its name has not left its group', () => {
  const inGroup = { group_size: 2 }
  const restored = backups('b@2', { ...inGroup, volume_id: 7, lineage: 'c-98' })
  const formerIn = (all: Backup[]) =>
    formerMembers(
      all,
      all.filter(one => one.snapshot === '2'),
    ).map(one => one.name)
  assert.equal(formerIn([...backups('a@1 a@2 b@1', inGroup), ...restored]), [])
  assert.equal(formerIn(backups('a@1 a@2 b@1 c@2', inGroup)), ['b@1'])
})

test('a later backup of one member of a group is reported', () => {
  const [a, b] = backups('a@1 b@1', { group_size: 2 }) as [Backup, Backup]
  const all = [a, ...backups('a@2'), b]
  assert.equal(chosen(all), ['a@2', 'b@1'])
  assert.match(chooseAll(all)[1]!.warning!, 'b is restored from an earlier instant than a')
  assert.not(chooseAll([a, b]).some(one => one.warning))
  assert.equal(
    [laterThanGroup(all, [a, b])?.name, laterThanGroup([a, b], [a, b])],
    ['a@2', undefined],
  )
})

test('a backup outside its group is reported, also if every member has one', () => {
  const [a, b] = backups('a@1 b@1', { group_size: 2 }) as [Backup, Backup]
  const all = [a, ...backups('a@2'), b, ...backups('b@3 c@4')]
  assert.equal(
    chooseAll(all).map(one => /restore (\S+) --group/.exec(one.warning ?? '')?.[1]),
    ['a@1', 'b@1', undefined],
  )
})

test('a group with a damaged member is chosen only if damage is accepted', () => {
  const all = [
    ...backups('a@1 a@2 b@1', { group_size: 2 }),
    ...backups('b@2', { state: 'damaged', taken_at: null }),
  ]
  assert.equal(
    [group(all), group(all, null, true)],
    [
      ['a@1', 'b@1'],
      ['a@2', 'b@2'],
    ],
  )
})

test('a backup that may be forged neither replaces, renames nor tears a signed one', () => {
  const forged = { signed: false, state: 'unconfirmed' } as const
  const later = [...backups('a@1'), ...backups('a@2 b@3', forged)]
  assert.equal(chosen(later), ['a@1', 'failed'])
  assert.match(chooseAll(later)[0]!.warning!, 'a@2 is unconfirmed')
  const renamed = [...backups('a@1'), ...backups('b@2', { signed: false, volume_id: 97 })]
  assert.is(chosen(renamed)[0], 'a@1')
  const members = backups('a@1 b@1', { group_size: 2 })
  for (const surplus of [
    backups('c@1', { signed: false, group_size: 2 }),
    backups('b@1 a@2 b@2', { ...forged, group_size: 2 }),
  ])
    assert.equal(group([...members, ...surplus]), ['a@1', 'b@1'])
})

test('a new volume of an old name is not restored in place of the earlier one', () => {
  const [old, empty] = [{ group_size: 2 }, { group_size: 2, volume_id: 200 }]
  const all = [...backups('a@1', old), ...backups('a@2', empty), ...backups('b@1 b@2', old)]
  assert.equal(chosen(all), ['failed', 'b@2'])
  assert.match(chooseAll(all)[0]!.skip!.why, 'a@1 is the last of the earlier one')
  assert.throws(() => group(all), /in doubt/)
  assert.equal(group(all, '2'), ['a@2', 'b@2'])
  const rolledBack = [...backups('a@1'), ...backups('a@2', { lineage: 'other' })]
  assert.equal(chosen(rolledBack), ['a@2'])
})

for (const cluster_id of ['c', 'rebuilt']) {
  test(`a restored volume keeps its name when the earlier backups are gone, in cluster ${cluster_id}`, () => {
    const of = (words: string, volume_id: number, fields: Partial<Backup> = {}) =>
      backups(words, { cluster_id, volume_id, ...fields })
    const [lost, empty] = [backups('a@1', { volume_id: 5 }), of('a@2', 6)]
    const restored = of('a@3 a@4', 7, { lineage: 'c-5' })
    assert.equal(chosen([...lost, ...empty]), ['failed'])
    assert.equal(chosen([...lost, ...empty, ...restored]), ['a@4'])
    assert.equal(chosen([...empty, ...restored]), ['a@4'])
    const [again] = chooseAll([...empty, ...restored, ...of('a@5', 8)])
    assert.match(again!.skip!.why, 'a@4 is the last of the earlier one')
  })
}

test('a volume that returns from the recycle bin keeps its name when its earlier backups are gone', () => {
  const empty = backups('a@2', { volume_id: 6 })
  assert.equal(chosen([...empty, ...backups('a@3', { volume_id: 5 })]), ['a@3'])
  // The IDs of two clusters have no order.
  const rebuilt = backups('a@3', { volume_id: 5, cluster_id: 'rebuilt' })
  assert.equal(chosen([...empty, ...rebuilt]), ['failed'])
})

test('a rebuild takes the last complete group, follows a rename, and passes over a deleted volume', () => {
  const all = [
    ...backups('a@1 b@1 a@2', { group_size: 2 }),
    ...backups('c@3 d@4 e@5'),
    ...backups('c@6', { state: 'damaged' }),
  ]
  const volumes = [
    ...[...'abc'].map(name => ({ name, id: name.charCodeAt(0), lineage: '' })),
    { name: 'renamed', id: 'd'.charCodeAt(0), lineage: '' },
    { name: 'e', id: 900, lineage: 'c-900' },
  ]
  const found = () =>
    [...chooseForCluster(all, 'c', volumes)].map(([name, { backup, warning }]) =>
      [name, backup.name, warning?.split(' ')[0] ?? []].flat().join(' '),
    )
  assert.equal(found(), ['a a@1 a@2', 'b b@1', 'c c@3 c@6', 'renamed d@4'])
  // It was restored from the deleted volume, and has no backup of its own.
  volumes.at(-1)!.lineage = `c-${'e'.charCodeAt(0)}`
  assert.is(found().at(-1), 'e e@5')
})

function rebuilt(all: Backup[], names: string): string[] {
  const volumes = [...names].map(name => ({ name, id: name.charCodeAt(0), lineage: '' }))
  return [...chooseForCluster(all, 'c', volumes).values()].map(({ backup, warning }) =>
    [backup.name, warning?.split(' ')[0] ?? []].flat().join(' '),
  )
}

test('a volume that has left its group does not set the others back in a rebuild', () => {
  // Retention has deleted a@2 and b@2, and has kept the monthly group.
  const earlier = backups('a@1 b@1 c@1 c@2', { group_size: 3 })
  const later = backups('a@8 b@8', { group_size: 2 })
  assert.equal(rebuilt([...earlier, ...later], 'abc'), ['a@8', 'b@8', 'c@2 c@2'])
  assert.equal(rebuilt([...earlier, ...backups('a@8')], 'ac'), ['a@8 a@8', 'c@2 c@2'])
  const interrupted = [...later, ...backups('b@9'), ...backups('a@10', { group_size: 2 })]
  assert.equal(rebuilt([...earlier, ...interrupted], 'abc'), ['a@8 a@10', 'b@8 b@9', 'c@2 c@2'])
})

test('a rebuild reports a newer backup that is unconfirmed, or whose manifest is damaged', () => {
  const unreadable = { volume_id: null, snapshot_id: null, lineage: null, taken_at: null }
  for (const fields of [{ state: 'damaged', ...unreadable }, { state: 'unconfirmed' }] as const) {
    assert.equal(rebuilt([...backups('a@1'), ...backups('a@2', fields)], 'a'), ['a@1 a@2'])
    assert.equal(rebuilt([...backups('a@1', fields), ...backups('a@2')], 'a'), ['a@2'])
  }
  // The rebuild refuses it, instead of taking the volume for one that was never backed up.
  assert.equal(rebuilt(backups('a@1', { state: 'unconfirmed' }), 'a'), ['a@1'])
})

test.run()
