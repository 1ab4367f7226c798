// Backs up to a real Garage, which sends the IDs of versions although it keeps none.
import { spawn } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { findFreePorts } from '../../../src/clients/demo/free-port.ts'
import { systemRandom } from '../../../src/common/random.ts'
import { before } from '../../helpers/before.ts'
import { createVolume } from '../../helpers/cluster/api.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { noise, Site } from '../../helpers/cluster/site.ts'
import { condaPrograms } from '../../helpers/platforms/tools.ts'
import { until } from '../../helpers/until.ts'

const test = suite('backups in Garage')
const site = new Site()
const account = { access_key_id: `GK${'1'.repeat(24)}`, secret_access_key: '2'.repeat(64) }
let garage: (line: string) => Promise<string>
let stop: (() => void) | undefined
let log = ''

before(test, async () => {
  const program = join(condaPrograms('garage', ['garage=2.2.0']), 'garage')
  await site.up('--peers', '1', '--disk-size', '128MiB', '--no-volume')
  const [port, rpcPort] = await findFreePorts(2, systemRandom)
  const config = join(site.dir, 'garage.toml')
  writeFileSync(
    config,
    `metadata_dir = "${site.dir}/garage-meta"
    data_dir = "${site.dir}/garage-data"
    db_engine = "sqlite"
    replication_factor = 1
    rpc_bind_addr = "127.0.0.1:${rpcPort}"
    rpc_public_addr = "127.0.0.1:${rpcPort}"
    rpc_secret = "${'7'.repeat(64)}"
    s3_api = { s3_region = "garage", api_bind_addr = "127.0.0.1:${port}" }`,
  )
  const server = spawn(program, ['-c', config, 'server'], { stdio: ['ignore', 'ignore', 'pipe'] })
  server.stderr.on('data', text => {
    log += text
  })
  stop = () => server.kill('SIGKILL')
  garage = line => tool(program, '-c', config, ...line.split(' '))
  await until('the server', async () => Boolean(await garage('status')))
  await garage(`layout assign -z z -c 1G ${(await garage('node id -q')).slice(0, 16)}`)
  await garage('layout apply --version 1')
  await garage('bucket create backups')
  await garage(`key import --yes -n k ${account.access_key_id} ${account.secret_access_key}`)
  await garage('bucket allow --read --write backups --key k')
  const place = { url: 's3://backups/a', endpoint: `http://127.0.0.1:${port}`, region: 'garage' }
  const body = {
    name: 'far',
    ...place,
    ...account,
    ca: null,
    key: null,
    encrypt: false,
    replace: false,
  }
  await site.api.call('backup_target.add', { body })
})
test.after(async () => {
  stop?.()
  await site.down()
})

test('a backup is restored, and its deletion does not look for versions', async () => {
  const image = Buffer.alloc(16 * 2 ** 20)
  await createVolume(site.api, 'db', image.length)
  await site.write('db', image, 0, noise(1, 10 * 2 ** 20))
  await site.restore('far', 'db', await site.backUp('db', 'far'), 'copy')
  await site.assertContent('copy', image)
  await site.run('backup delete far/db --confirm db')
  assert.not.match(log, '?versions')
  const { reasons } = await site.api.call('status.show')
  assert.not(reasons.some(one => one.code === 'backup_versions_kept'))
})

test.run()
