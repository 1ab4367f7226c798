// Applies, changes, dumps and prunes the sections of a cluster file that need a second site or a real peer.
// test/unit/cli/apply.test.ts covers the planner, and test/e2e/shares/shares.long.test.ts the shares.

import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { findFreePorts } from '../../../src/clients/demo/free-port.ts'
import { systemRandom } from '../../../src/common/random.ts'
import { before } from '../../helpers/before.ts'
import { Site } from '../../helpers/cluster/site.ts'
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

test.run()
