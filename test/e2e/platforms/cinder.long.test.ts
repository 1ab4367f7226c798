// Builds the Cinder driver's wheel, and runs test/tools/cinder/scenario.py with it: Cinder's real volume
// manager and os-brick, against a real cluster, through TLS with a scoped token. Nova is not run.
import { cpSync, readdirSync, writeFileSync } from 'node:fs'
import { hostname } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { packageRoot } from '../../../src/common/version.ts'
import { before } from '../../helpers/before.ts'
import { apiOf, createPolicy } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { LoopHosts } from '../../helpers/platforms/loop-hosts.ts'
import { pythonPrograms } from '../../helpers/platforms/tools.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { runShoal, shoalPath } from '../../helpers/run-shoal.ts'

requireRoot('creating loop devices')
const bin = pythonPrograms('cinder', ['cinder==29.0.0', 'os-brick==7.3.0'])
const test = suite('Cinder')
const demo = new DemoCluster()
const hosts = new LoopHosts(demo)
const dir = join(demo.dir, 'cinder')

before(test, async () => {
  await demo.up()
  await createPolicy(apiOf(demo.peer('p1').server), 'two', { copies: 2, pg_count: 8 })
  await demo.waitHealthy()
})

test.after(async () => {
  await hosts.close()
  await demo.down()
})

/** Returns the path of the wheel, from which Python can import directly. */
async function buildWheel(): Promise<string> {
  cpSync(join(packageRoot, 'integrations/cinder'), join(dir, 'source'), { recursive: true })
  await tool(
    join(bin, 'pip'),
    'wheel',
    '--quiet',
    '--wheel-dir',
    join(dir, 'wheels'),
    join(dir, 'source'),
  )
  return join(dir, 'wheels', readdirSync(join(dir, 'wheels'))[0]!)
}

async function writeConfig(): Promise<string> {
  const limits = ['--role', 'operator', '--prefix', 'volume-', '--quota', '500GiB']
  const { token } = await demo.json<{ token: string }>('p1', 'token', 'create', 'cinder', ...limits)
  const { url, caFile } = await hosts.listenRemotely('p1')
  const common = `volume_driver = shoal_cinder.driver.ShoalDriver\nshoal_token = ${token}`
  const text = `
[DEFAULT]
transport_url = fake:/
state_path = ${dir}
log_file = ${dir}/log
cinder_internal_tenant_project_id = internal
cinder_internal_tenant_user_id = internal
verify_glance_signatures = disabled
# The volume that Shoal's quota refuses stays in Cinder's database, and would use up Cinder's.
quota_gigabytes = -1
quota_volumes = -1
[database]
connection = sqlite:///${dir}/db
sqlite_synchronous = false
[oslo_concurrency]
lock_path = ${dir}
[shoal]
${common}
shoal_servers = https://127.0.0.1:1,${url}
shoal_ca_file = ${caFile}
shoal_peer_map = ${hostname()}:p1,controller:p1
image_volume_cache_enabled = true
[unreachable]
${common}
shoal_servers = https://127.0.0.1:1
`
  writeFileSync(join(dir, 'cinder.conf'), text)
  return join(dir, 'cinder.conf')
}

test('the volume manager runs every operation, and the data is right', async () => {
  const env = {
    PYTHONPATH: await buildWheel(),
    SHOAL_SERVER: demo.peer('p1').server,
    DEMO_DIR: demo.dir,
    PYTHONWARNINGS: 'ignore',
  }
  const scenario = join(packageRoot, 'test/tools/cinder/scenario.py')
  const args = [scenario, await writeConfig(), shoalPath, ...process.argv.slice(2)]
  const { code, stderr } = await runShoal(args, {
    program: join(bin, 'python'),
    env,
    limitMs: 1_800_000,
  })
  assert.is(code, 0, stderr)
  console.log(/^Ran .*/m.exec(stderr)?.[0])
})

test.run()
