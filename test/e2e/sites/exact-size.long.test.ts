// Takes a disk whose size is no multiple of 4 KiB through everything that copies or serves a volume
// (docs/internals/imports.md). Its last block is the only one of its extent, and holds data.
import { hash } from 'node:crypto'
import { mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { exitCode } from '../../../src/common/exit-code.ts'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { initiators } from '../../helpers/cluster/iscsi-cluster.ts'
import { noise, Site } from '../../helpers/cluster/site.ts'
import { waitForStateBackups } from '../../helpers/cluster/state-backups.ts'
import { QtestMachine } from '../../helpers/platforms/qtest-machine.ts'
import { runShoal, shoalPath } from '../../helpers/run-shoal.ts'
import { until } from '../../helpers/until.ts'

const test = suite('exact sizes')
const [a, b] = [new Site(), new Site()]
const MiB = 2 ** 20
const size = 4 * MiB + 1536
const original = Buffer.concat([noise(1, MiB), Buffer.alloc(3 * MiB), noise(2, 1536)])
/** The content of the volume `odd`. */
const image = Buffer.from(original)
const inDir = (name: string) => join(a.dir, name)

const sh = (script: string) =>
  tool(
    ...['bash', '-o', 'pipefail', '-ec'],
    `cd "$0"; export SHOAL_SERVER=$1 PATH=\${2%/*}:$PATH; ${script}`,
    ...[a.dir, a.peer('p1').server, shoalPath],
  )
const digestOf = async (name: string, raw = false) =>
  (await a.api.call('snapshot.digest', { params: { name }, query: { raw } })).digest
const changeLastSector = (seed: number) => a.write('odd', image, size - 512, noise(seed, 512))
const untilMerged = () =>
  until('the merges', async () =>
    (await a.api.call('task.list')).every(one => !['merge', 'flatten'].includes(one.kind)),
  )

before(test, async () => {
  await a.up('--disk-size', '256MiB', '--no-volume')
  await b.up('--peers', '1', '--disk-size', '256MiB', '--no-volume')
  await a.waitForCluster('three voters', 'p1', cluster => cluster.may_fail === 1)
  await a.addRemote(b)
  writeFileSync(inDir('disk'), original)
})
test.after(async () => {
  await Promise.all([a.down(), b.down()])
})

test('an import has the size and the digest of its source', async () => {
  await a.run(`volume import odd ${inDir('disk')} --format raw --snapshot first`)
  await a.assertContent('odd', original)
  assert.is(await digestOf('odd@first', true), hash('sha256', original))
  await sh(`shoal snapshot send odd@first --format raw | tee sent |
    shoal volume import piped - --size ${size}B`)
  assert.ok(readFileSync(inDir('sent')).equals(original))
  await a.assertContent('piped', original)
  const refusal = await a.run(`volume create big --size ${size}B --block-size 4096`, exitCode.usage)
  assert.match(refusal, 'a multiple of the block size, 4096 bytes')
})

test('vhost-user and iSCSI serve its last sector, and none beyond', async () => {
  const body = { volume: 'piped', kind: 'vhost-user' } as const
  const { id, uri } = await a.api.call('export.create', { body })
  const machine = await QtestMachine.start(a.dir, 'guest', uri)
  assert.is(await machine.sectors().finally(() => machine.kill()), size / 512)
  await a.api.call('export.delete', { params: { id }, query: { force: true } })

  await a.run(`host create test --initiator ${initiators.unnamed} --network 127.0.0.0/8`)
  await a.run('export create piped --iscsi --host test')
  await until('the target', async () => {
    const { paths } = await a.api.call('iscsi.show', { params: { name: 'piped' } })
    // A gateway without the head forwards the requests.
    const { uri } = paths.find(one => one.state === 'active')!
    await qemuIo(uri, `write -P 7 ${size - 512} 512`)
    await tool('qemu-img', 'convert', '-f', 'raw', '-O', 'raw', uri, inDir('lun'))
    return true
  })
  assert.ok(readFileSync(inDir('lun')).equals(Buffer.from(original).fill(7, size - 512)))
})

test('a clone grows with zeros, and keeps its last sectors through every change', async () => {
  await a.run('policy create coded --ec 2+1 --min-in-sync 2 --groups 4')
  await a.run(`key create --recovery-file ${inDir('recovery')}`)
  await a.run('volume clone odd@first clone')
  for (const change of [
    'flatten clone --wait',
    'set clone --policy coded --confirm clone --wait',
    'set clone --encrypt --wait',
    'set clone --thick',
    'scrub clone --wait',
  ]) {
    await a.run(`volume ${change}`)
    await a.assertContent('clone', original)
  }
  await a.run('volume resize clone +512B')
  await a.assertContent('clone', Buffer.concat([original], size + 512))
  await a.run('volume resize clone 5MiB')
  await a.run('snapshot create clone@larger')
  assert.is(await digestOf('clone@larger'), await digestOf('odd@first'))
})

test('a merge moves the last block', async () => {
  await changeLastSector(3)
  await a.run('snapshot create odd@merged')
  await changeLastSector(4)
  await a.run('snapshot delete odd@merged --confirm odd@merged')
  await untilMerged()
  await a.assertContent('odd', image)
})

test('streams, backups and mirrors carry it, in full and as changes', async () => {
  await a.run('snapshot create odd@second')
  await sh(`shoal snapshot send odd@first | shoal snapshot receive copy
    shoal snapshot send odd@second --from first | shoal snapshot receive copy`)
  await a.assertContent('copy', image)

  mkdirSync(inDir('backups'))
  for (const site of [a, b])
    await site.run(`backup target add nas file://${inDir('backups')} --no-encrypt`)
  await a.backUp('odd', 'nas')
  await a.run('mirror create m odd --to far --every 1d --wait')
  await changeLastSector(5)
  await b.restore('nas', 'odd', await a.backUp('odd', 'nas'), 'restored')
  await b.assertContent('restored', image)
  await b.assertContent(`odd@${await a.sync('m')}`, image)
})

test('a rescue extracts exactly the disk', async () => {
  await untilMerged()
  await waitForStateBackups(a)
  await a.killAtOnce(...a.peers.map(peer => peer.name))
  const disks = a.peers.flatMap(({ dir }) =>
    readdirSync(join(dir, 'disks')).map(disk => join(dir, 'disks', disk)),
  )
  const flags = ['--volume', 'odd@first', '--to', inDir('rescued'), '--json']
  const { stdout, stderr } = await runShoal(['rescue', 'extract', ...disks, ...flags])
  const { data_bytes, zero_bytes } = JSON.parse(stdout)
  assert.equal([data_bytes, zero_bytes], [MiB + 1536, 3 * MiB], stdout + stderr)
  assert.ok(readFileSync(inDir('rescued')).equals(original))
})

test.run()
