// Applies, changes, dumps and prunes the sections of a cluster file that need a second site or a real peer.
// test/unit/cli/apply.test.ts covers the planner, and test/e2e/shares/shares.long.test.ts the shares.

import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ApiClient } from '../../../src/api/client.ts'
import { findFreePorts } from '../../../src/clients/demo/free-port.ts'
import { systemRandom } from '../../../src/common/random.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { before } from '../../helpers/before.ts'
import { askData } from '../../helpers/cluster/data-socket.ts'
import { Site } from '../../helpers/cluster/site.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { imageOf, importedDisk, outcomeOf, serveFile } from '../../helpers/scenarios/tasks.ts'
import { until } from '../../helpers/until.ts'

const test = suite('cluster file of a site')
const [site, far] = [new Site(), new Site()]
const inDir = (name: string) => join(site.dir, name)

before(test, async () => {
  for (const one of [site, far])
    await one.up('--peers', '1', '--disk-size', '256MiB', '--no-volume')
  await until('the remote API', async () => (await far.api.call('remote.show')).urls.length > 0)
  const body = { name: 'far', role: 'mirror', ttl_ms: 86_400_000 } as const
  writeFileSync(inDir('token'), (await far.api.call('token.create', { body })).token)
  writeFileSync(inDir('far.pem'), (await far.api.call('remote.show')).ca!)
  mkdirSync(inDir('nas'))
})
test.after(async () => {
  await Promise.all([site.down(), far.down()])
})

/** Applies a file, checks that a second run finds nothing, and returns the lines of the first. */
async function apply(text: string, flags = '', where = site): Promise<string[]> {
  writeFileSync(inDir('cluster.toml'), text)
  const run = () => where.run(`apply ${inDir('cluster.toml')}${flags}`)
  const output = await run()
  assert.match(await run(), 'nothing was changed')
  return output.split('\n').filter(line => /^(create|change|delete) /.test(line))
}

test('mirrors, portals and verifications are created, dumped, changed and pruned', async () => {
  const { urls } = await far.api.call('remote.show')
  const [port] = await findFreePorts(1, systemRandom)
  const base = '[[volume]]\nname = "db"\nsize = "8MiB"'
  const created = await apply(`${base}
    [[mirror]]\nname = "m"\nvolumes = ["db"]\nremote = "far"\nevery = "1h"\nkeep = "6h,14d"
    [[remote]]\nname = "far"\nurls = ${JSON.stringify(urls)}\ntoken_file = "token"\nca_file = "far.pem"
    [[portal]]\npeer = "p1"\naddress = "127.0.0.1:${port}"
    [[backup_verification]]\ntarget = "nas"\nevery = "1w"
    [[backup_target]]\nname = "nas"\nurl = "file://${inDir('nas')}"\nencrypt = false`)
  assert.is(created.length, 6)
  assert.equal(
    (await far.api.call('mirror.list')).map(one => one.role),
    ['secondary'],
  )

  const sections = 'mirror,remote,portal,backup_verification'
  const dump = await site.run('cluster dump')
  for (const section of sections.split(',')) assert.match(dump, `[[${section}]]`)
  assert.equal(await apply(dump, ` --prune ${sections}`), [])
  assert.equal(await apply(await far.run('cluster dump'), ` --prune ${sections}`, far), [])

  const changed = await apply(`[[mirror]]\nname = "m"\nlimit = "1MiB"\nauto_yield = true
    [[backup_verification]]\ntarget = "nas"\nrestore = true`)
  assert.equal(changed, [
    'change backup_verification nas: restore false -> true',
    'change mirror m: limit "none" -> "1MiB", auto_yield false -> true',
  ])
  assert.is((await apply(dump)).length, 2)

  const { name } = await site.api.call('cluster.show')
  assert.equal(await apply(base, ` --prune ${sections} --confirm ${name}`), [
    'delete mirror m',
    'delete backup_verification nas',
    'delete remote far',
    'delete portal p1',
  ])
})

test('two runs with different files at the same time leave no mixture', async () => {
  const names = Array.from({ length: 24 }, (_, at) => `raced-${at}`)
  const applyWeight = (weight: number, order: string[]) => {
    const file = inDir(`weight-${weight}.toml`)
    const entry = (name: string) =>
      `[[volume]]\nname = "${name}"\nsize = "1MiB"\nweight = ${weight}`
    writeFileSync(file, order.map(entry).join('\n'))
    return site.run(`apply ${file}`)
  }
  await applyWeight(3, names)
  await Promise.all([applyWeight(5, names), applyWeight(7, names.toReversed())])
  const raced = (await site.api.call('volume.list')).filter(one => names.includes(one.name))
  const weights = new Set(raced.map(one => one.weight))
  assert.is(weights.size, 1, `the volumes have the weights ${[...weights]}`)
})

test('an image is imported and cloned, and --check reports drift', async () => {
  const url = await serveFile(await imageOf(site))
  const file = `
    [[volume]]\nname = "image"\nimport = "${url}"\nsnapshot = "base"\nlabels = { os = "debian" }
    [[volume]]\nname = "vm"\nfrom = "image@base"\niops_max = 500`
  assert.is((await apply(file)).length, 2)
  await site.assertContent('vm', importedDisk)
  await site.run(`apply ${inDir('cluster.toml')} --check`)
  await site.run('volume set vm --iops-max 9000')
  assert.match(await site.run(`apply ${inDir('cluster.toml')} --check`, 10), 'iops_max 9000 -> 500')
})

test('a secret is set again if its file or the stored one has changed', async () => {
  const file = `[[host]]\nname = "esx"\ninitiators = ["iqn.2026-01.test:esx"]\nchap = "one_way"\nsecret_file = "secret"`
  writeFileSync(inDir('secret'), 'the-first-secret\n')
  await apply(file)
  writeFileSync(inDir('secret'), 'the-second-secret\n')
  assert.equal(await apply(file), ['change host esx: secret "new"'])
  await site.run('host set esx --chap')
  assert.equal(await apply(file), ['change host esx: secret "new"'])
  const history = JSON.stringify(await site.api.call('history.list'))
  assert.match(history, 'host.set')
  assert.not.match(history, 'second-secret')
})

test('the API applies a file as its sender, confirms risks, and stops at a refusal', async () => {
  await site.run('project create lab')
  const body = { name: 'lab', role: 'operator', project: 'lab', ttl_ms: 3_600_000 } as const
  const { token } = await site.api.call('token.create', { body })
  const { url, ca_file } = site.peer('p1')
  const tenant = new ApiClient({ url, token, ca: readFileSync(ca_file, 'utf8') })
  const send = (names: string[], more = {}) => {
    const file = JSON.stringify({ volume: names.map(name => ({ name, size: '1MiB' })) })
    return tenant.call('cluster_file.apply', { body: { file, ...more } })
  }
  const { state, error, result } = await outcomeOf(tenant, (await send(['lab-a', 'foreign'])).task!)
  assert.equal(
    [state, error?.code, result],
    [
      'failed',
      'denied',
      { made: 1, total: 2, applied: ['create volume lab-a'], unfinished: 'create volume foreign' },
    ],
  )
  const prune = ['volume']
  await failure(send(['lab-b'], { prune }), 'confirmation_required')
  await failure(send(['lab-b'], { prune, confirm: 'lab-', risks: [] }), 'confirmation_required')
  const started = await send(['lab-b'], { prune, confirm: 'lab-' })
  assert.is((await outcomeOf(tenant, started.task!)).state, 'done')
  const [entry] = await site.api.call('history.list', { query: { match: 'volume.delete' } })
  assert.equal([entry!.actor, entry!.origin], ['token lab', 'cluster file'])
  const { documents } = await askData<ClusterState>(site.peer('p1').dir, 'state.get')
  assert.not.ok(documents.some(one => one.key.startsWith('apply-file/')))
})

test.run()
