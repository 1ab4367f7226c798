// Repeats a creation with --if-absent, once for each flag of its command, with another value of that flag.
// The commands run in this process. An object that needs a second cluster is put into the state first.

import { mkdirSync, openSync, readFileSync, statSync, truncateSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { Readable } from 'node:stream'
import { mock } from 'node:test'
import type { Command } from '@oclif/core'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { updateCaFile } from '../../../src/cli/ca-file.ts'
import { loadCommands } from '../../../src/cli/main.ts'
import { toShoalError } from '../../../src/common/errors.ts'
import { refuseDifferent } from '../../../src/common/if-absent.ts'
import { packageRoot } from '../../../src/common/version.ts'
import { ntHash } from '../../../src/services/failover/passwords.ts'
import { recordRemotePolicy } from '../../../src/services/protection/mirrors/remote-policies.ts'
import { createHostCredentials } from '../../../src/services/remote-api/x509.ts'
import { workloadWrite } from '../../../src/state/exports/workloads.ts'
import { before } from '../../helpers/before.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { makeShare } from '../../helpers/fixtures/share-fixture.ts'

const test = suite('--if-absent')
const config = await loadCommands(packageRoot, 'source')
let fixture: ApiFixture
/** The standard output of a command whose output nothing receives. */
const nowhere = openSync('/dev/null', 'w')

before(test, async () => {
  const state = { ...threePeers(), time_ms: Date.now() }
  fixture = await startApi(data => Object.assign(data, { state, selfId: 1 }))
  writeFileSync(join(fixture.dir, 'cache'), '')
  for (const name of ['disk', 'log']) writeFileSync(join(fixture.dir, name), '')
  truncateSync(join(fixture.dir, 'disk'), 2 ** 31)
  await addMirror()
  mkdirSync(join(fixture.dir, 'tls'))
  writeFileSync(join(fixture.dir, 'tls/client-cert.pem'), createHostCredentials('h').certificate)
})
test.after(() => fixture.close())

/** Creates the mirror `m` of the volume `source` as `mirror create` does, but without its other side. */
async function addMirror(): Promise<void> {
  await run('volume:create', 'source --size 1GiB')
  const { id } = await fixture.api.call('volume.show', { params: { name: 'source' } })
  const partner = '1'.repeat(32)
  const remote = {
    name: 'far',
    cluster: partner,
    urls: ['https://127.0.0.1:1'],
    ca: '',
    sealed: '',
  }
  await fixture.cluster.change(() => ({ type: 'set_remote', remote }))
  await fixture.cluster.change(state => [
    recordRemotePolicy(state, [id], null),
    {
      type: 'create_mirror',
      name: 'm',
      key: partner,
      partner,
      partner_name: remote.name,
      volumes: { role: 'primary', volumes: [id] },
      settings: { every_ms: 300_000, limit: null, keep: [[300_000, 1]], is_paused: false },
    },
  ])
}

/** Runs a command, and returns `ok`, or the code and the text of its error. `output` is a file descriptor. */
async function run(id: string, line: string, input = '', output = nowhere): Promise<string> {
  const Class = await config.findCommand(id)!.load()
  const words = line.replaceAll('DIR', fixture.dir).split(' ')
  const argv = [...words, '--server', fixture.api.socketPath]
  const command: Command = Reflect.construct(Class, [argv, config])
  mock.method(process.stdout, 'write', () => true)
  mock.property(process.stdout, 'fd', output as 1)
  mock.method(process.stderr, 'write', () => true)
  mock.getter(process, 'stdin', () => Readable.from([Buffer.from(input)]))
  try {
    await command.run()
    return 'ok'
  } catch (thrown) {
    const { code, message, why } = toShoalError(thrown)
    return `${code}: ${message}; ${why}`
  } finally {
    mock.restoreAll()
  }
}

/** A creation: its arguments, its flags, and the flags of its command that describe no object. */
interface Case {
  args: string
  flags?: Record<string, string>
  steering?: string[]
}

/** In an order in which each finds what it refers to. */
const cases: Record<string, Case> = {
  'policy:create': { args: 'p', steering: ['allow-short', 'dry-run', 'rate'] },
  'project:create': { args: 'shop', steering: ['adopt'] },
  'token:create': { args: 't', flags: { role: 'viewer' }, steering: ['lasting', 'secret-file'] },
  'host:create': { args: 'h', flags: { initiator: 'iqn.2004-10.com.example:h', 'no-chap': '' } },
  'volume:create': { args: 'v', flags: { size: '1GiB' } },
  // A detached volume has nothing to freeze.
  'snapshot:create': { args: 'v@s', steering: ['force', 'freeze'] },
  'volume:clone': { args: 'v@s c' },
  'volume:import': {
    args: 'v /dev/null',
    steering: ['allow-unencrypted-files', 'follow-references', 'force', 'format', 'no-verify'],
  },
  'cache:add': { args: 'DIR/cache', steering: ['wipe', 'confirm', 'no-prompt'] },
  'mirror:create': { args: 'm source', flags: { to: 'far' }, steering: ['wait'] },
  'disk:add': {
    args: 'DIR/disk',
    steering: ['wipe', 'confirm', 'no-prompt', 'dry-run', 'rate', 'existing', 'allow-data-loss'],
  },
}

/** The flags that do not go with the other words of their case, and so must fail in another way. */
const unfitFlags: Record<string, string[]> = {
  'volume:import': ['size', 'url-stdin', 'from', 'changes'],
  'volume:create': ['copy-from', 'mkfs'],
  'volume:clone': ['at'],
}

/** The commands that need a real server, bucket or peer. The compiler checks their rules. */
const withoutCase = [
  'alert:target:add',
  'backup:target:add',
  'cluster:init',
  'cluster:join',
  'key:create',
  'remote:add',
  'service:create',
  'share:create',
  'share:user:set',
]

/** A value that no creation above has, by the name of a flag or of its value. */
const otherValues: Record<string, string> = {
  'ADDRESS/BITS': '10.0.0.0/8',
  'KEY=VALUE': 'a=b',
  'VOLUME@NAME': 'v@s',
  COUNT: '7',
  DURATION: '90d',
  RATE: '8MiB',
  SIZE: '8GiB',
  certificate: 'DIR/tls/client-cert.pem',
  checksum: '0'.repeat(64),
  class: 'hdd',
  domain: 'rack',
  ec: '2+1',
  groups: '1024',
  initiator: 'iqn.2004-10.com.example:other',
  log: 'DIR/log',
  'max-per': 'rack=1',
  'min-in-sync': '3',
  'overcommit-max': '2',
  policy: 'p',
  quota: '1GiB --prefix q-',
  replicas: '1',
  role: 'admin',
  'snapshot-space-max': '1GiB',
  stores: '2',
  stretch: 'a,b',
  'tls-dir': 'DIR/tls',
  weight: '7',
}

function otherWords(flag: Command.Flag.Cached): string {
  if (flag.type === 'boolean') return `--${flag.name}`
  const form = String(flag.helpValue).replace('|none', '')
  const value = otherValues[flag.name] ?? otherValues[form] ?? flag.options?.at(-1) ?? 'other'
  return `--${flag.name} ${value}`
}

function lineOf({ args, flags = {} }: Case, replaced = ''): string {
  const kept = Object.entries(flags).filter(([name]) => name.replace(/^no-/, '') !== replaced)
  return [args, '--if-absent', ...kept.map(([name, value]) => `--${name} ${value}`.trim())].join(
    ' ',
  )
}

test('every command with --if-absent is known here', () => {
  const all = config.commands.filter(one => 'if-absent' in one.flags).map(one => one.id)
  assert.equal(all.sort(), [...Object.keys(cases), ...withoutCase].sort())
})

test('a creation can be repeated, and fails if any flag asks for another object', async () => {
  const accepted: string[] = []
  for (const [id, creation] of Object.entries(cases)) {
    // This fixture has no data, so it cannot run an import.
    if (id === 'volume:import') await run('volume:label', 'v shoal.origin=image:local')
    assert.is(await run(id, lineOf(creation)), 'ok', id)
    assert.is(await run(id, lineOf(creation)), 'ok', id)
    for (const flag of Object.values(config.findCommand(id)!.flags)) {
      const isSteering = ['if-absent', ...(creation.steering ?? [])].includes(flag.name)
      if (isSteering || flag.helpGroup === 'GLOBAL') continue
      const line = `${lineOf(creation, flag.name)} ${otherWords(flag)}`
      const outcome = await run(id, line, 'another-secret')
      const isUnfit = unfitFlags[id]?.includes(flag.name)
      if (isUnfit ? outcome === 'ok' : !outcome.includes('differs from the request'))
        accepted.push(`${id} ${line}: ${outcome}`)
    }
  }
  assert.equal(accepted, [])
})

test('the difference has the word of the command line', async () => {
  assert.match(await run('policy:create', 'p --if-absent --replicas 1'), /is in: replicas$/)
})

test('a token stays in its file when its creation is repeated', async () => {
  const create = (file: string) =>
    run('token:create', `kept --role viewer --if-absent --secret-file DIR/${file}`)
  const path = join(fixture.dir, 'token')
  assert.match(await create('absent/token'), /^io: cannot write/)
  assert.is(await create('token'), 'ok')
  const secret = readFileSync(path, 'utf8')
  assert.is((await fixture.services.tokens.authenticate(secret.trim())).role, 'viewer')
  assert.is(statSync(path).mode & 0o777, 0o600)
  assert.is(await create('token'), 'ok')
  assert.is(readFileSync(path, 'utf8'), secret)
  for (const other of ['missing', 'log']) assert.match(await create(other), 'does not hold it')
})

test('no flag for an output file replaces other content', async () => {
  const path = join(fixture.dir, 'precious')
  const otherToken = readFileSync(join(fixture.dir, 'token'), 'utf8')
  for (const content of ['AGE-SECRET-KEY-1\n', otherToken, '\xff\0']) {
    writeFileSync(path, content, 'latin1')
    for (const [id, line] of [
      ['token:create', 'new --role viewer --secret-file'],
      ['token:create', 'new --role viewer --if-absent --secret-file'],
      ['qualify', '--drive DIR/absent --html'],
    ] as const) {
      assert.match(await run(id, `${line} ${path}`), /^exists: .*precious already exists/, id)
      assert.is(readFileSync(path, 'latin1'), content)
    }
    await failure(updateCaFile(path, createHostCredentials('h').certificate), 'exists')
  }
  writeFileSync(path, '')
  assert.is(await run('token:create', `new --role viewer --secret-file ${path}`), 'ok')
})

test('a repetition fails if the shell has emptied the file for its secret', async () => {
  const emptied = openSync(join(fixture.dir, 'secret'), 'w')
  const lines = [
    ['token:create', 'lost --role viewer --if-absent'],
    ['token:create', 'lost-too --role viewer --if-absent --json'],
    ['host:create', 'lost --initiator iqn.2004-10.com.example:lost --if-absent'],
  ] as const
  for (const [id, line] of lines) {
    assert.is(await run(id, line, '', emptied), 'ok')
    assert.match(await run(id, line, '', emptied), 'its secret cannot be shown again')
    assert.is(await run(id, line), 'ok')
  }
})

test('a snapshot is accepted with its own lock and retention', async () => {
  const create = (flags: string) => run('snapshot:create', `v@locked --if-absent ${flags}`)
  assert.is(await create('--keep 30d --lock-for 7d'), 'ok')
  assert.is(await create('--keep 30d --lock-for 7d'), 'ok')
  assert.match(await create('--lock-for 7d'), /^exists/)
})

test('a secret is compared', async () => {
  const line = 'esx --initiator iqn.2004-10.com.example:esx --secret-stdin --if-absent'
  assert.is(await run('host:create', line, 'the-first-secret'), 'ok')
  assert.is(await run('host:create', line, 'the-first-secret'), 'ok')
  assert.match(await run('host:create', line, 'the-second-secret'), /^exists/)
})

test('a size is accepted although the cache has only its whole blocks', async () => {
  assert.is(await run('cache:add', `DIR/cache --if-absent --size ${2 ** 31 + 1}`), 'ok')
})

test('a share is compared, and so is the password of its user', async () => {
  const { cluster, api } = fixture
  await run('volume:create', 'docs --size 1GiB')
  const share = makeShare(await api.call('volume.show', { params: { name: 'docs' } }), [1, 2])
  const secret = { sealing_key: '1'.padStart(64, '0'), secret: ntHash('the-password') }
  const copies = [{ peer: 1, sealed: await cluster.data.request('secret.seal', secret) }]
  share.settings.protocol.kind = 'smb'
  share.settings.protocol.share.users = [{ name: 'ann', read_only: false, copies }]
  await cluster.change(state => workloadWrite(state, share, share))
  const { address, networks } = await api.call('share.show', { params: { name: 'docs' } })
  const allowed = networks.map(network => ` --allow ${network}`).join('')
  const create = (flags: string) =>
    run('share:create', `docs --smb --address ${address}${allowed} --if-absent ${flags}`)
  assert.is(await create('--size 1GiB --peer p2,p1'), 'ok')
  for (const flags of ['--size 2GiB', '--size 1GiB --policy p', '--peer p3'])
    assert.match(await create(flags), 'differs from the request', flags)
  const user = 'docs ann --password-stdin --if-absent'
  assert.is(await run('share:user:set', user, 'the-password'), 'ok')
  assert.match(await run('share:user:set', user, 'another-password'), 'differs from the request')
  const emptied = openSync(join(fixture.dir, 'password'), 'w')
  assert.match(
    await run('share:user:set', 'docs ann --if-absent', '', emptied),
    'cannot be shown again',
  )
})

test('an import refuses a volume that was never imported', async () => {
  await run('volume:create', 'blank --size 1MiB')
  const repeat = (flags = '') => run('volume:import', `blank /dev/null --if-absent${flags}`)
  assert.match(await repeat(), /^exists: .* no record of an import/)
  assert.is(await run('snapshot:create', 'blank@base'), 'ok')
  assert.is(await repeat(' --snapshot base'), 'ok', 'data and a snapshot, as release 3.0 left them')
  fixture.data.overrides.set('volume.usage', () => ({ written_bytes: { 1: 0 } }))
  assert.match(await repeat(' --snapshot base'), /^exists: .* no record of an import/)
  fixture.data.overrides.delete('volume.usage')
  await run('volume:label', 'blank shoal.origin=v@s')
  assert.match(await repeat(), /^exists: .* no record of an import/)
  await run('volume:label', 'blank shoal.origin=image:local')
  assert.is(await repeat(), 'ok')
})

test('an import accepts the volume that has its checksum', async () => {
  const [own, other] = ['a', 'b'].map(digit => digit.repeat(64))
  await run('volume:label', `v shoal.checksum=${own}`)
  assert.is(await run('volume:import', `v /dev/null --if-absent --checksum sha256:${own}`), 'ok')
  assert.match(await run('volume:import', `v /dev/null --if-absent --checksum ${other}`), /^exists/)
})

test('a field without a rule or a counterpart is a difference', async () => {
  const request: object = { name: 'a', added_later: 1 }
  const error = await failure(refuseDifferent('a', request, { name: 'a' }, {}), 'exists')
  assert.equal(error.data, { differs: 'added_later' })
})

test.run()
