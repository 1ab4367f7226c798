// Tests the warnings about backups that no failed backup causes, in the control simulator's world.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { job, simulate } from '../../sim/site.ts'

const test = suite('warnings about backups')
const minuteMs = 60_000

test('a target that fails between two backups is reported until it works again', () =>
  simulate(async site => {
    await site.setUp(null)
    await site.schedule(7)
    site.bucket.fault = 'down'
    await site.world.pass(20 * minuteMs)
    assert.ok((await site.codes()).includes('backup_failed'))
    site.bucket.fault = null
    await site.world.pass(6 * minuteMs)
    assert.not((await site.codes()).includes('backup_failed'))
  }))

test('a volume that is purged and restored is owed its backups again, unlike a copy of it', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await site.setUp(null)
    await site.schedule(7)
    await stage.require(cluster, 'volume.delete', {
      params: { name: 'db' },
      query: { purge: true },
    })
    const warnsAfterRestore = async (name: string) => {
      await world.settle()
      await stage.require(cluster, 'backup.restore', { body: { ...job, name } })
      await world.settle()
      return (await site.codes()).includes('protection_lost')
    }
    assert.not(await warnsAfterRestore('copy'))
    assert.ok(await warnsAfterRestore('db'))
    await site.schedule(7)
    assert.equal(
      (await site.codes()).filter(code => code.startsWith('protection')),
      [],
    )
  }))

test.run()
