// Rotates the log of a running peer, and collects a bundle with and without its daemon.
// support-bundle.long.test.ts searches a bundle for every kind of secret.
import { appendFileSync, existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { peerPaths } from '../../../src/common/paths.ts'
import { before } from '../../helpers/before.ts'
import { filesWith, formsOfKey } from '../../helpers/cluster/plaintext.ts'
import { Site } from '../../helpers/cluster/site.ts'
import { unpackedBundle } from '../../helpers/cluster/support-bundle.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { runShoal } from '../../helpers/run-shoal.ts'
import { until } from '../../helpers/until.ts'

process.env.SHOAL_LOG_MAX_SIZE = '64KiB'
const test = suite('support bundle')
const demo = new Site()
const paths = peerPaths(join(demo.dir, 'p1'))
const keyFile = join(demo.dir, 'key')

before(test, async () => {
  await demo.up('--peers', '1', '--disk-size', '64MiB', '--no-volume')
  for (const log of [paths.dataLog, paths.controlLog])
    appendFileSync(log, 'a line that fills the log\n'.repeat(3_000))
})
test.after(() => demo.down())

test('a bundle has the state and the logs, and no secret that was pasted into them', async () => {
  await demo.run(`key create --recovery-file ${keyFile}`)
  const body = { name: 'ci', role: 'viewer', ttl_ms: 60_000 } as const
  const { token } = await demo.api.call('token.create', { body })
  await demo.run(`volume create db --size 1MiB --encrypt --label note=${token}`)
  appendFileSync(paths.config, `# ${readFileSync(keyFile, 'utf8').split('\n')[1]}\n`)
  await until('the rotation', () => existsSync(`${paths.controlLog}.1`))
  const { dir, read, omitted } = await unpackedBundle(demo)
  assert.equal(
    omitted.filter(one => !/journal|kernel|lsblk/.test(one.name)),
    [],
  )
  assert.equal(JSON.parse(read('cluster/volume.list.json'))[0].labels, { note: '[removed]' })
  assert.match(read('logs/data.log.1'), 'a line that fills the log')
  assert.match(read('peer/shoal.toml'), '# shoal-cluster-key-1 [removed]')
  assert.equal(filesWith(dir, token, ...formsOfKey(keyFile)), [])
})

test('the secrets in a refused request reach neither the history nor the log', async () => {
  const body = { name: 't', endpoint: null, region: null, ca: null, key: null, replace: false }
  const account = { access_key_id: null, secret_access_key: null }
  const ca = '-----BEGIN PRIVATE KEY-----\nhunter2\n-----END PRIVATE KEY-----\n'
  for (const mistake of [
    { url: 's3://AKIA:with/hunter2@bucket/prefix' },
    { url: 's3://bucket', endpoint: 'https://me@example.com:hunter2@host' },
    { url: 's3://bucket', ca },
  ]) {
    const call = demo.api.call('backup_target.add', { body: { ...body, ...account, ...mistake } })
    await failure(call, 'usage')
  }
  const entries = async () =>
    (await demo.api.call('history.list')).filter(one => one.operation === 'backup_target.add')
  await until('the history', async () => (await entries()).length === 3)
  const recorded = JSON.stringify(await entries())
  assert.match(recorded, 's3://[removed]@bucket/prefix')
  assert.match(recorded, 'include a private key')
  assert.not.match(recorded + readFileSync(paths.controlLog, 'utf8'), 'hunter2')
})

test('without a daemon, a bundle has the logs, and names what it lacks', async () => {
  await demo.shutDown('p1')
  const { read, omitted } = await unpackedBundle(demo)
  assert.ok(omitted.some(one => one.name === 'cluster/status.show.json'))
  assert.match(read('logs/control.log'), /^\{.*"stopped"/s, 'it continued in the emptied file')
  assert.match(await demo.run(`support-bundle --to ${keyFile}`, 5), 'already exists')
})

test('an unusable temporary directory is named, and no archive is left', async () => {
  const [to, TMPDIR] = [join(demo.dir, 'none.tar.gz'), join(demo.dir, 'absent')]
  const args = ['support-bundle', '--to', to, '--server', paths.apiSocket]
  const { stderr } = await runShoal(args, { env: { TMPDIR } })
  assert.match(stderr, `cannot be collected in ${TMPDIR}`)
  assert.match(stderr, 'set TMPDIR')
  assert.not.ok(existsSync(to))
})

test.run()
