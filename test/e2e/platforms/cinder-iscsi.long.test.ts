// Runs test/tools/cinder/iscsi_scenario.py: Cinder's real volume manager with the iSCSI driver, against
// a real cluster, through TLS with a scoped token. Nova is not run.
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { apiOf } from '../../helpers/cluster/api.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import { openStackPrograms, runCinderScenario } from '../../helpers/platforms/cinder.ts'

openStackPrograms()
const test = suite('Cinder with iSCSI')
const demo = new DemoCluster()
/** The names of the hosts, by the end of their initiator names. */
const hosts = { c1: 'volume-c1', c2: 'volume-c2', secret: 'volume-secret', foreign: 'db1' }

before(test, async () => {
  await demo.up('--no-volume')
  const api = apiOf(demo.peer('p1').server)
  for (const [suffix, name] of Object.entries(hosts)) {
    const identity = { name, initiators: [`iqn.2026-01.test:${suffix}`], networks: ['127.0.0.1'] }
    const chap = suffix === 'secret' ? ('one_way' as const) : null
    await api.call('host.create', { body: { ...identity, chap, secret: null } })
  }
  await demo.waitHealthy()
})
test.after(() => demo.down())

test('the volume manager connects volumes to their own hosts only', async () => {
  const limits = ['--role', 'operator', '--prefix', 'volume-']
  const { token } = await demo.json<{ token: string }>('p1', 'token', 'create', 'cinder', ...limits)
  const { server, url, ca_file } = demo.peer('p1')
  const backEnds = `
[shoal]
volume_driver = shoal_cinder.iscsi.ShoalISCSIDriver
shoal_token = ${token}
shoal_servers = ${url}
shoal_ca_file = ${ca_file}
shoal_chap_dir = ${demo.dir}
`
  const env = { SHOAL_SERVER: server, DEMO_DIR: demo.dir }
  await runCinderScenario('iscsi_scenario.py', { dir: demo.dir, backEnds, env })
})

test.run()
