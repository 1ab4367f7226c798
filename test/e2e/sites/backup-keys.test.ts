// Tests that a backup target gets a key unless the operator declines one, with one real peer.
import { existsSync, mkdirSync, readdirSync, readFileSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Contract } from '../../../src/api/contract.ts'
import { newAgeIdentity } from '../../../src/common/age-identity.ts'
import { exitCode } from '../../../src/common/exit-code.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { before } from '../../helpers/before.ts'
import { askData, propose } from '../../helpers/cluster/data-socket.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { noise, Site } from '../../helpers/cluster/site.ts'
import { until } from '../../helpers/until.ts'

const test = suite('keys of backup targets')
const site = new Site()
const image = Buffer.alloc(2 ** 20)
const file = (name: string) => join(site.dir, name)
const targets = async () =>
  (await site.api.call('backup_target.list')).map(one => `${one.name} ${one.encrypted}`).sort()
const notices = async () =>
  (await site.api.call('status.show')).reasons.filter(one => one.code === 'backup_unencrypted')

function addCommand(name: string): string {
  mkdirSync(file(name), { recursive: true })
  return `backup target add ${name} file://${file(name)}`
}

/** Adds a target as release 2.0 did: it has no key, and no key was declined. */
async function addOldTarget(name: string): Promise<void> {
  await site.run(`${addCommand(name)} --no-encrypt`)
  assert.equal(await notices(), [])
  const { dir } = site.peer('p1')
  const { documents } = await askData<ClusterState>(dir, 'state.get')
  const { key, version } = documents.find(one => one.key === `backup-key-declined/${name}`)!
  const writes = [{ key, expected: version, volume: null, body: null }]
  await propose(dir, { type: 'write_documents', writes })
  await until('the notice', async () => (await notices()).length === 1)
}

before(test, async () => {
  await site.up('--peers', '1', '--disk-size', '256MiB', '--no-volume')
  await site.run('volume create db --size 1MiB')
  await site.write('db', image, 0, noise(1, 2 ** 18))
})
test.after(() => site.down())

test('a target without a key is refused, in a command and in a cluster file', async () => {
  assert.match(await site.run(addCommand('nas'), exitCode.usage), '--new-key-file')
  writeFileSync(file('a.toml'), `[[backup_target]]\nname = "nas"\nurl = "file://${file('nas')}"`)
  assert.match(await site.run(`apply ${file('a.toml')} --dry-run`, exitCode.usage), 'key_file')
  assert.equal(await targets(), [])
})

test('the command saves a new key, which age accepts and which opens the backups', async () => {
  const key = file('nas.key')
  await site.run(`${addCommand('nas')} --new-key-file ${key}`)
  const saved = readFileSync(key, 'utf8')
  assert.is(statSync(key).mode & 0o777, 0o600)
  assert.match(await tool('age-keygen', '-y', key), /^age1/)
  await site.backUp('db', 'nas')
  await site.run(`${addCommand('nas')} --new-key-file ${key} --if-absent`)
  await tool('age-keygen', '-o', file('other.key'))
  const another = `${addCommand('nas')} --key-file ${file('other.key')} --if-absent`
  assert.match(await site.run(another, exitCode.conflict), 'the difference is in: key')
  await site.run(`${addCommand('other')} --new-key-file ${key}`, exitCode.conflict)
  assert.is(readFileSync(key, 'utf8'), saved)

  await site.run(`${addCommand('nas')} --replace`, exitCode.usage)
  const move = `backup target add nas file://${file('other')} --replace`
  for (const choice of ['--no-encrypt', `--new-key-file ${file('b.key')}`, `--key-file ${key}`])
    assert.match(await site.run(`${move} ${choice}`, exitCode.usage), '--confirm nas')
  assert.not(existsSync(file('b.key')))
  const rekey = `${addCommand('nas')} --replace --new-key-file ${file('b.key')} --confirm nas`
  assert.match(await site.run(rekey, exitCode.conflict), 'opens no earlier backup')
  await site.run(`${addCommand('nas')} --replace --key-file ${key}`)
  await site.run('backup target remove nas --confirm nas')
  await site.run(`${addCommand('nas')} --key-file ${key}`)
  await site.run('backup restore nas/db copy --wait')
  await site.assertContent('copy', image)
})

test('a request moves a target to another key only if it says to forget the old one', async () => {
  const key = newAgeIdentity()
  const addAt = (folder: string, fields: object) => {
    mkdirSync(file(folder), { recursive: true })
    const body = { name: 'moving', url: `file://${file(folder)}`, replace: true, ...fields }
    return site.api.call('backup_target.add', {
      body: body as Contract['backup_target.add']['body'],
    })
  }
  await addAt('first', { key })
  for (const choice of [{ key: newAgeIdentity() }, { encrypt: false }]) {
    const refusal = await addAt('second', choice).catch(thrown => thrown)
    assert.is(refusal.code, 'would_lose_data')
  }
  assert.equal(readdirSync(file('second')), [])
  await addAt('second', { key })
  await addAt('third', { key: newAgeIdentity(), forget_key: true })
  const move = `backup target add moving file://${file('first')} --replace --confirm moving`
  writeFileSync(file('first.key'), key)
  await site.run(`${move} --key-file ${file('first.key')}`)
  await site.run('backup target remove moving --confirm moving')
})

test('the status lists an older target until a key is declined', async () => {
  await addOldTarget('open')
  await site.run(`${addCommand('open')} --replace`)
  assert.is((await notices()).length, 1)
  await site.run('backup target add open --replace --no-encrypt')
  assert.equal(await notices(), [])
})

test('the command of the status encrypts an older target, and keeps its backups', async () => {
  await addOldTarget('old')
  const earlier = await site.backUp('db', 'old')
  const command = /^shoal (.*?);/.exec((await notices())[0]!.next!)![1]!
  await site.run(command.replace('old.key', file('old.key')))
  assert.equal(await targets(), ['nas true', 'old true', 'old-unencrypted false', 'open false'])
  assert.equal(await notices(), [])
  await site.run('backup target add old --replace --no-encrypt', exitCode.conflict)

  await site.backUp('db', 'old')
  const backups = await site.api.call('backup.list', { params: { name: 'old' } })
  assert.equal(
    backups.map(one => [one.sequence, one.signed]),
    [[0, true]],
  )
  for (const [name, source] of Object.entries({
    a: 'old/db',
    b: `old-unencrypted/db@${earlier}`,
  })) {
    await site.run(`backup restore ${source} ${name} --wait`)
    await site.assertContent(name, image)
  }
  await site.run('backup verify old-unencrypted')
})

test.run()
