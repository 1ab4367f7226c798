// Tests the note about a cluster key that is not on an encrypted device, with a sysfs of its own.
import { mkdirSync, mkdtempSync, rmSync, statSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { isOnDmCrypt, secretChecks } from '../../../src/services/doctor/secret-checks.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'

const test = suite('secret checks')

test('dm-crypt is found beneath a logical volume, and dm-verity does not count', async () => {
  const sysfs = mkdtempSync(join(tmpdir(), 'shoal-sysfs-'))
  const at = (path: string) => join(sysfs, path)
  for (const dir of ['dev/block', 'block/dm-1/slaves', 'block/dm-1/dm', 'block/dm-0/dm'])
    mkdirSync(at(dir), { recursive: true })
  const { dev } = statSync(sysfs)
  const number = `${(dev >> 8) & 0xfff}:${(dev & 0xff) | ((dev >> 12) & 0xfff00)}`
  symlinkSync(at('block/dm-1'), at(`dev/block/${number}`))
  symlinkSync(at('block/dm-0'), at('block/dm-1/slaves/dm-0'))
  writeFileSync(at('block/dm-1/dm/uuid'), 'LVM-abc\n')
  const found = []
  for (const uuid of ['CRYPT-LUKS2-0123-shoal', 'CRYPT-VERITY-0123-root', 'mpath-36']) {
    writeFileSync(at('block/dm-0/dm/uuid'), `${uuid}\n`)
    found.push(await isOnDmCrypt(sysfs, sysfs))
  }
  rmSync(sysfs, { recursive: true })
  assert.equal(found, [true, false, false])
})

test('only a peer that holds the cluster key gets the note', () => {
  const state = threePeers()
  state.keys.holders = [1]
  const results = (self: number, isEncrypted: boolean) =>
    secretChecks(state, self, { path: '/d', isEncrypted }).map(one => one.result)
  assert.equal([results(1, false), results(1, true), results(2, false)], [['note'], ['ok'], []])
})

test.run()
