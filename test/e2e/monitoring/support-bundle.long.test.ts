// Gives a cluster every kind of secret, lets their users fail, and searches its bundles for them. It logs
// at the level `debug`.
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Reply } from '../../../src/api/contract.ts'
import { findFreePorts } from '../../../src/clients/demo/free-port.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { systemRandom } from '../../../src/common/random.ts'
import { AlertReceivers, receiverSecret } from '../../helpers/alert-receivers.ts'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { filesWith, formsOfKey, patternOf } from '../../helpers/cluster/plaintext.ts'
import { Site } from '../../helpers/cluster/site.ts'
import { formsOf, unpackedBundle } from '../../helpers/cluster/support-bundle.ts'
import { goldenKey } from '../../helpers/fixtures/golden-backups.ts'
import { s3Account } from '../../helpers/object-stores/object-store.ts'
import { SeaweedServer } from '../../helpers/object-stores/seaweedfs.ts'
import { until } from '../../helpers/until.ts'

process.env.SHOAL_LOG_LEVEL = 'debug'
const test = suite('the secrets of a support bundle')
const [demo, far] = [new Site(), new Site()]
const [receivers, s3] = [new AlertReceivers(), new SeaweedServer()]
const paths = peerPaths(join(demo.dir, 'p1'))
const file = (name: string) => join(demo.dir, name)
const secrets = new Map<string, (string | Buffer)[]>()
const add = (name: string, secret: string | Buffer) => secrets.set(name, formsOf(secret))
const attempt = (line: string) => demo.shoal('p1', ...line.split(' '))

async function useKeys(): Promise<void> {
  await demo.run(`key create --recovery-file ${file('key1')}`)
  await demo.run(`disk add ${file('disk')} --size 64MiB --encrypt`)
  await demo.run('volume create db --size 4MiB --encrypt')
  await demo.withExport('db', uri => qemuIo(uri, 'write -P 0x7a 0 1M'))
  secrets.set('the data of a volume', [patternOf(0x7a)])
  await demo.run(`key rotate --recovery-file ${file('key2')}`)
  for (const name of ['key1', 'key2']) secrets.set(name, formsOfKey(file(name)))
  for (const path of [paths.identity, paths.authority]) {
    const text = readFileSync(path, 'utf8').trim().split(' ').at(-1)!
    add(path, Buffer.from(text, 'base64url').subarray(0, 32))
  }
}

async function useTokens(): Promise<void> {
  const { token } = await demo.json<{ token: string }>(
    'p1',
    'token',
    'create',
    'ci',
    '--role',
    'admin',
  )
  writeFileSync(file('token'), token)
  add('an API token', token.replace('shoal_', ''))
  add(
    'a join token',
    (await demo.json<{ token: string }>('p1', 'cluster', 'token')).token.slice(-40),
  )
  add("the other cluster's token", (await demo.addRemote(far)).replace('shoal_', ''))
  await demo.run('mirror create m db --to far --every 1d --decrypt --wait')
  demo.setLinkDown(true)
  await demo.api.call('mirror.sync', { params: { name: 'm' } })
}

async function useCredentials(): Promise<void> {
  const [port] = await findFreePorts(1, systemRandom)
  await demo.run(`peer set p1 --iscsi-portal 127.0.0.1:${port}`)
  const create = [
    'host',
    'create',
    'esx',
    '--initiator',
    'iqn.2004-10.com.example:a',
    '--mutual-chap',
  ]
  await until('the portal', async () => {
    const { credentials } = await demo.json<Reply<'host.create'>>('p1', ...create)
    add('a CHAP secret', credentials!.secret)
    return Boolean(add("the target's CHAP secret", credentials!.mutual_secret!))
  })

  receivers.isRefusing = true
  await demo.run(`alert target add chat --webhook ${receivers.webhookUrl}`)
  // The mail server repeats a wrong password in its error.
  const smtp = receivers.smtpUrl.replace(receiverSecret, 'a-wrong-password')
  await demo.run(`alert target add mail --smtp ${smtp} --from a@example.com --to b@example.com`)
  for (const name of ['chat', 'mail']) assert.is.not((await attempt(`alert test ${name}`)).code, 0)
  add('the path of a webhook', receiverSecret)
  add('the password of a mail server', 'a-wrong-password')

  writeFileSync(file('age'), `${goldenKey}\n`)
  const target = `s3://backups/a --endpoint http://127.0.0.1:${s3.port} --key-file ${file('age')}`
  process.env.AWS_ACCESS_KEY_ID = s3Account.access_key_id
  process.env.AWS_SECRET_ACCESS_KEY = 'a-wrong-secret-key'
  await demo.run(`backup target add refused ${target}`, 5)
  process.env.AWS_SECRET_ACCESS_KEY = s3Account.secret_access_key
  await demo.run(`backup target add offsite ${target}`)
  await demo.backUp('db', 'offsite')
  add('a refused key of S3', 'a-wrong-secret-key')
  add('the key of S3', s3Account.secret_access_key)
  add('the key of backups', goldenKey.slice(16))
}

before(test, async () => {
  await receivers.listen()
  for (const site of [demo, far])
    await site.up('--peers', '1', '--disk-size', '64MiB', '--no-volume')
  await s3.start(join(far.dir, 's3'))
  await s3.createBucket('backups')
  await useKeys()
  await useTokens()
  await useCredentials()
})
test.after(async () => {
  await Promise.all([demo.down(), s3.stop(), receivers.close()])
  await far.down()
})

const leaksIn = (dir: string) =>
  [...secrets].flatMap(([name, forms]) =>
    filesWith(dir, ...forms).map(path => `${name} in ${path}`),
  )

test('the search finds the secrets that the peer directory has', () => {
  const found = leaksIn(paths.dir).join('\n')
  for (const name of ['key2', paths.identity, paths.authority]) assert.match(found, `${name} in`)
})

test('a bundle describes the users of all secrets, and has none of them', async () => {
  const { dir, read } = await unpackedBundle(demo)
  const users = {
    remote: 'far',
    backup_target: 'offsite',
    host: 'esx',
    token: 'ci',
    history: 'refused',
  }
  for (const [topic, name] of Object.entries(users))
    assert.match(read(`cluster/${topic}.list.json`), name)
  assert.match(read('cluster/alert.list_targets.json'), 'mail')
  assert.equal(leaksIn(dir), [])
  assert.equal(
    filesWith(dir, '[removed]').filter(path => !path.endsWith('history.list.json')),
    [],
  )
})

test('a bundle from another machine has only the replies of the API', async () => {
  const { url, ca_file } = demo.peer('p1')
  const remote = ['--server', url, '--ca-file', ca_file, '--token-file', file('token')]
  const { dir, files, omitted } = await unpackedBundle(demo, ...remote)
  assert.equal([omitted, files.filter(name => !name.startsWith('cluster/'))], [[], []])
  assert.equal(leaksIn(dir), [])
})

test.run()
