// Runs the recipe for incremental backups with QEMU exactly as docs/operating/streams.md prints it.
import { readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { packageRoot } from '../../../src/common/version.ts'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { apiOf, createVolume } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { installedProgram } from '../../helpers/debian.ts'
import { shoalPath } from '../../helpers/run-shoal.ts'

installedProgram('jq', '/usr/bin/jq')
const test = suite('incremental backups with QEMU')
const demo = new DemoCluster()
const page = readFileSync(join(packageRoot, 'docs/operating/streams.md'), 'utf8')
const section = page.split('### Incremental backups with QEMU')[1]!
const [full, incremental] = [...section.matchAll(/```sh\n(.*?)```/gs)].map(match => match[1]!)

function shell(script: string): Promise<string> {
  const env = [
    `PATH=${dirname(shoalPath)}:${process.env.PATH}`,
    `SHOAL_SERVER=${demo.peer('p1').server}`,
  ]
  return tool('env', '--chdir', demo.dir, ...env, 'bash', '-ec', script)
}

before(test, () => demo.up())
test.after(() => demo.down())

test('the increment holds only the changes, and the chain equals the snapshot', async () => {
  const api = apiOf(demo.peer('p1').server)
  await createVolume(api, 'db0', 5 * 2 ** 30)
  const { uri } = await api.call('export.create', { body: { volume: 'db0', kind: 'nbd' } })
  await qemuIo(uri, 'write -P 1 0 8M')
  await shell(`shoal snapshot create db0@mon\n${full}`)
  await qemuIo(uri, 'write -P 2 1028k 4k', 'discard 2M 1M', 'write -P 3 4200M 33M')
  await shell(`shoal snapshot create db0@tue\n${incremental}`)
  await shell(`qemu-img compare -F raw tue.qcow2 '${uri}'`)
  const extents: { depth: number; length: number; present: boolean }[] = JSON.parse(
    await shell('qemu-img map --output=json tue.qcow2'),
  )
  const own = extents.filter(one => one.depth === 0 && one.present)
  assert.is(
    own.reduce((sum, one) => sum + one.length, 0),
    34 * 2 ** 20 + 2 ** 16,
  )
})

test.run()
