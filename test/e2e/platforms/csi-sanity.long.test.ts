// Runs csi-sanity, the conformance suite of the CSI project, against `shoal csi` and a real cluster, with file
// systems and with raw devices. It formats and mounts the volumes; kubernetes.long.test.ts checks their data.
import { type ChildProcess, spawn } from 'node:child_process'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { apiOf } from '../../helpers/cluster/api.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import { LoopHosts } from '../../helpers/platforms/loop-hosts.ts'
import { goProgram } from '../../helpers/platforms/tools.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { runShoal, shoalPath } from '../../helpers/run-shoal.ts'
import { until } from '../../helpers/until.ts'

requireRoot('mounting')
const sanity = goProgram('github.com/kubernetes-csi/csi-test/v5/cmd/csi-sanity')
const test = suite('csi-sanity')
const demo = new DemoCluster()
const hosts = new LoopHosts(demo)
const socket = join(demo.dir, 'csi.sock')
let driver: ChildProcess | undefined

before(test, async () => {
  await demo.up()
  const server = `unix:${await hosts.listen('p1')}`
  driver = spawn(shoalPath, ['csi', '--endpoint', socket, '--server', server], {
    stdio: ['ignore', 'ignore', 'inherit'],
  })
  await until('the driver', () => existsSync(socket))
})

test.after(async () => {
  driver?.kill()
  await hosts.close()
  await demo.down()
})

for (const access of ['mount', 'block']) {
  test(`the suite passes with the access type ${access}, and leaves nothing behind`, async () => {
    const args = [
      `--csi.endpoint=${socket}`,
      `--csi.mountdir=${join(demo.dir, 'target')}`,
      `--csi.stagingdir=${join(demo.dir, 'staging')}`,
      `--csi.testvolumeaccesstype=${access}`,
      `--csi.testvolumesize=${64 * 2 ** 20}`,
      '--ginkgo.seed=1',
      '--ginkgo.no-color',
      '--ginkgo.fail-fast',
    ]
    const { code, stdout } = await runShoal(args, { program: sanity, limitMs: 1_800_000 })
    assert.is(code, 0, stdout)
    const passed = Number(/(\d+) Passed/.exec(stdout)?.[1])
    console.log(`${access}: ${/\d+ Passed.*/.exec(stdout)}`)
    assert.ok(passed >= 70, `only ${passed} cases ran`)
    const api = apiOf(demo.peer('p1').server)
    assert.equal(await api.call('volume.list', { query: { prefix: 'k8s-', active: true } }), [])
    assert.equal(await api.call('snapshot.list'), [])
    assert.equal(hosts.attached(), [])
  })
}

test.run()
