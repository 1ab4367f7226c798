// Generates a Python client from the OpenAPI document, and lets it import an image, clone it, back the
// clone up, restore that and replace a disk, over TLS and without the command line.
import { existsSync, mkdirSync, readdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { openApiPath } from '../../../scripts/endpoint-table.ts'
import { packageRoot } from '../../../src/common/version.ts'
import { before } from '../../helpers/before.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { Site } from '../../helpers/cluster/site.ts'
import { imageOf, importedDisk, serveFile } from '../../helpers/scenarios/tasks.ts'
import { preparePackages } from '../../vm/guest.ts'

// Otherwise a token may add neither a disk nor a directory.
process.env.SHOAL_API_REMOTE_PROVISIONING = 'true'
const test = suite('a generated client')
const site = new Site()
const version = '0.29.1'
const venv = join(packageRoot, '.cache', `openapi-python-client-${version}`)
const generator = join(venv, 'bin/openapi-python-client')

before(test, async () => {
  if (!existsSync(generator)) {
    preparePackages('python3-venv')
    await tool('python3', '-m', 'venv', venv)
    await tool(join(venv, 'bin/pip'), 'install', '--quiet', `openapi-python-client==${version}`)
  }
  await site.up('--disk-size', '256MiB', '--no-volume')
})
test.after(() => site.down())

test('the generator understands the whole document, and makes at most 300 classes', async () => {
  const [config, output] = [join(site.dir, 'generator.yaml'), join(site.dir, 'shoal_client')]
  // The hooks only format the code.
  writeFileSync(config, 'post_hooks: []')
  const options = ['--config', config, '--meta', 'none', '--fail-on-warning']
  await tool(generator, 'generate', '--path', openApiPath, '--output-path', output, ...options)
  const classes = readdirSync(join(output, 'models')).length - 1
  assert.ok(classes <= 300, `it has made ${classes} classes`)
})

test('the client imports, clones, backs up, restores, and replaces a disk', async () => {
  const body = { name: 'panel', role: 'admin', ttl_ms: 3_600_000 } as const
  mkdirSync(join(site.dir, 'nas'))
  const given = {
    url: site.peer('p1').url,
    ca: site.peer('p1').ca_file,
    token: (await site.api.call('token.create', { body })).token,
    image: await serveFile(await imageOf(site)),
    target: `file://${site.dir}/nas`,
    drive: join(site.dir, 'new.disk'),
  }
  const script = join(import.meta.dirname, 'generated-client.py')
  await tool(
    'env',
    `PYTHONPATH=${site.dir}`,
    join(venv, 'bin/python'),
    script,
    JSON.stringify(given),
  )
  await site.assertContent('restored', importedDisk)
  const disks = (await site.api.call('disk.list')).filter(one => one.peer === 'p2')
  assert.equal(
    disks.filter(one => one.state !== 'out').map(one => one.path),
    [given.drive],
  )
})

test.run()
