// Tests that a slow, hung or failing member of a group delays no other, and that groups are still kept and
// dropped as a whole, with fixed requests in the control simulator's world.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import {
  failUploadsOf,
  hourMs,
  instants,
  passHours,
  setUp,
  wholeInstants,
} from '../../sim/group-site.ts'
import { type Site, simulate } from '../../sim/site.ts'

const test = suite('groups with a delayed member')

const delays = {
  fails: (site: Site, isActive: boolean) => failUploadsOf(site, isActive ? 'wal' : null),
  hangs: ({ bucket }: Site, isActive: boolean) =>
    bucket.uploadDelaysMs.set('manifests/wal/', isActive ? 4 * hourMs : 0),
}
for (const [what, setDelay] of Object.entries(delays)) {
  test(`a member that ${what} for hours delays no other, and then completes two groups`, () =>
    simulate(async site => {
      await setUp(site, 24)
      setDelay(site, true)
      await passHours(site, 4)
      const before = { '01-12': 3, '01-13': 2, '01-14': 2, '01-15': 2, '01-16': 2 }
      assert.equal(await instants(site), before)
      assert.match((await site.codes()).join(), /backup_failed|backup_late/)
      const { tree } = site.cluster.state.volumes.find(one => one.name === 'wal')!
      const snapshots = tree.snapshots.filter(one => one.state !== 'deleted')
      assert.is(snapshots.length, 3, 'its base, its running backup and the newest')
      setDelay(site, false)
      await site.world.pass(hourMs / 2)
      await passHours(site, 1)
      const after = await instants(site)
      assert.equal([after['01-13'], after['01-14'], after['01-17']], [3, 2, 3])
    }))
}

test('members that are slower than their interval and their retention still complete groups', () =>
  simulate(async site => {
    await setUp(site, 1)
    site.bucket.uploadDelaysMs.set('manifests/wal/', 2.5 * hourMs)
    site.bucket.uploadDelaysMs.set('manifests/log/', 1.5 * hourMs)
    const whole = new Set<string>()
    for (let hour = 0; hour < 11; hour++) {
      await passHours(site, 1)
      const present = await wholeInstants(site)
      assert.ok(present.length > 0)
      for (const instant of present) whole.add(instant)
    }
    assert.ok(whole.size >= 4, [...whole].join())
  }))

test('neither incomplete groups nor manual backups displace the whole groups', () =>
  simulate(async site => {
    const { stage, cluster } = site
    await setUp(site, 3)
    await passHours(site, 3)
    failUploadsOf(site, 'wal')
    for (let hour = 0; hour < 7; hour++) {
      await passHours(site, 1)
      const body = { volume: 'data', target: 'vault', full: true }
      await stage.require(cluster, 'backup.create', { body })
      await site.world.settle()
    }
    assert.equal(await wholeInstants(site), ['01-12', '01-13', '01-14', '01-15'])
    const late = (await site.list()).filter(one => one.snapshot.includes('0101-18'))
    const sizes = late.map(one => one.group_size)
    assert.equal(sizes, [null], 'of that hour, only the manual backup remains')
    failUploadsOf(site, null)
    await passHours(site, 4)
    assert.equal(await wholeInstants(site), ['01-12', '02-00', '02-01', '02-02'])
    assert.not((await instants(site))['01-15'], 'a group has not expired as a whole')
  }))

test.run()
