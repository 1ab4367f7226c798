// Gives an endless file to each flag that names one, and to each reader of standard input, under a cap on
// memory. It also sends oversized fields to the API.
import { execFile } from 'node:child_process'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { loadCommands } from '../../../src/cli/main.ts'
import { packageRoot } from '../../../src/common/version.ts'
import { before } from '../../helpers/before.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { shoalPath } from '../../helpers/run-shoal.ts'

const test = suite('bounds of input')
const dir = mkdtempSync(join(tmpdir(), 'shoal-bounds-'))
let fixture: ApiFixture

before(test, async () => {
  fixture = await startApi(data => Object.assign(data, { state: threePeers(), selfId: 1 }))
  writeFileSync(join(dir, 'token'), 'token')
})
test.after(async () => {
  await fixture.close()
  rmSync(dir, { recursive: true })
})

/** Returns the output of a command whose standard input is endless. */
function run(line: string): Promise<string> {
  const script = `ulimit -d ${2 ** 21}; exec "$0" ${line} </dev/zero 2>&1`
  const account = { AWS_ACCESS_KEY_ID: 'id', AWS_SECRET_ACCESS_KEY: 'secret' }
  const env = { ...process.env, ...account, SHOAL_SERVER: `unix:${fixture.api.socketPath}` }
  return new Promise(resolve =>
    execFile('sh', ['-c', script, shoalPath], { env, cwd: dir }, (_, output) => resolve(output)),
  )
}

// Each command fails before it would use this address.
const url = 'https://127.0.0.1:1'
const target = `backup target add t s3://bucket --endpoint ${url}`
const lines = [
  'apply /dev/zero',
  'apply -',
  'key import /dev/zero',
  'cluster recover --from-disks /dev/null --recovery-file /dev/zero',
  'daemon run --dir peer --config /dev/zero',
  'placement plan --topology /dev/zero',
  'host create h --certificate /dev/zero',
  'fence-agent',
  'libvirt-hook vm prepare begin -',
  'alert target add chat --webhook -',
  `status --server ${url} --token-file /dev/zero`,
  `status --server ${url} --token-file token --ca-file /dev/zero`,
  `remote add far --url ${url} --remote-token-file /dev/zero`,
  `remote add far --url ${url} --remote-token-file token --remote-ca-file /dev/zero`,
  `${target} --key-file /dev/zero`,
  `${target} --credentials-file /dev/zero`,
  `${target} --endpoint-ca-file /dev/zero`,
]

test('the commands here have every flag for a file', async () => {
  const { commands } = await loadCommands(packageRoot, 'source')
  const flags = new Set(commands.flatMap(one => Object.keys(one.flags)))
  const isTried = (flag: string) => lines.some(line => line.includes(`--${flag} /dev/zero`))
  // These name a file to create.
  flags.delete('new-key-file')
  flags.delete('secret-file')
  assert.equal(
    [...flags].filter(flag => flag.endsWith('-file') && !isTried(flag)),
    [],
  )
})

test('endless input is refused', async () => {
  const wrong: string[] = []
  for (const line of lines) {
    const output = await run(line)
    if (!/is larger than \d+MiB/.test(output)) wrong.push(`${line}: ${output.slice(0, 300)}`)
  }
  assert.equal(wrong, [])
})

test('an endless file is not taken for that of a secret', async () => {
  const line = 'token create t --role viewer --if-absent --secret-file /dev/zero'
  assert.match(await run(line), '/dev/zero is no regular file')
})

test('a cluster file may be in UTF-16', async () => {
  writeFileSync(join(dir, 'wide.toml'), '\ufeff[[project]]\r\nname = "wide"\r\n', 'utf16le')
  assert.match(await run('apply wide.toml --dry-run'), /create.* wide/)
})

test('the API refuses an oversized field without repeating it', async () => {
  const long = 'n'.repeat(900_000)
  const labels = Object.fromEntries(Array.from({ length: 60_000 }, (_, at) => [`k${at}`, 'x']))
  for (const more of [{ name: long }, { [long]: 1 }, { labels: { [long]: 'x' } }, { labels }]) {
    const body = { name: 'v', size: 2 ** 23, policy: null, block_size: 512 as const, ...more }
    const { message } = await failure(fixture.api.call('volume.create', { body }), 'bad_request')
    assert.ok(message.length < 400, message.slice(0, 400))
  }
})

test.run()
