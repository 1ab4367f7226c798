// Tests what hypervisors need of an iSCSI target: copies inside the cluster, heartbeats and path checks
// under a limit, growth, and a warning before the space runs out.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { statuses, writeCommand } from '../../helpers/clients/iscsi-initiator.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { IscsiCluster, initiators } from '../../helpers/cluster/iscsi-cluster.ts'
import { runShoal } from '../../helpers/run-shoal.ts'
import { until } from '../../helpers/until.ts'
import { runSuites } from './conformance.ts'

const test = suite('iSCSI for hypervisors')
const cluster = new IscsiCluster()
const { demo } = cluster
const { good } = statuses
const run = (command: string) => demo.json('p1', ...command.split(' '))

before(test, async () => {
  await cluster.start()
  await run(`key create --recovery-file ${demo.dir}/recovery`)
  await run('policy create coded --ec 2+1 --min-in-sync 2 --groups 4')
})
test.after(() => cluster.down())

/** Returns the URI of a volume on one gateway, once that serves it. */
async function uriOn(peer: string, name: string): Promise<string> {
  const { paths } = await cluster.api().call('iscsi.show', { params: { name } })
  const { uri } = paths.find(path => path.peer === peer)!
  ;(await cluster.login(uri, initiators.a)).socket.destroy()
  return uri
}

/** Returns the allocated ranges in KiB. */
async function allocation(uri: string): Promise<string[]> {
  const map = await tool('qemu-img', 'map', '-f', 'raw', '--output=json', uri)
  const runs = JSON.parse(map) as { start: number; length: number; data: boolean }[]
  return runs.filter(one => one.data).map(one => `${one.start / 1024}+${one.length / 1024}`)
}

/** Copies with `qemu-img convert -C`, and returns the results of its EXTENDED COPY commands. */
async function convert(source: string, destination: string): Promise<number[]> {
  const options = ['-C', '-n', '-f', 'raw', '-O', 'raw']
  const args = ['--trace', 'iscsi_xcopy', 'convert', ...options, source, destination]
  const { code, stderr } = await runShoal(args, { program: 'qemu-img', limitMs: 180_000 })
  assert.is(code, 0, stderr)
  await tool('qemu-img', 'compare', '-f', 'raw', '-F', 'raw', source, destination)
  return [...stderr.matchAll(/iscsi_xcopy .* ret (-?\d+)/g)].map(match => Number(match[1]))
}

test("libiscsi's suites for copies pass, and none of their tests is skipped", async () => {
  await runSuites(cluster, 'vm', ['ExtendedCopy', 'ReceiveCopyResults'])
})

const destinations = { plain: '--policy small', mixed: '--policy coded --encrypt' }
for (const [name, options] of Object.entries(destinations)) {
  test(`QEMU offloads a copy to a volume with ${options}, which stays thin`, async () => {
    await run(`volume create ${name} --size 64MiB ${options}`)
    await run(`export create ${name} --iscsi --host test`)
    const [source, destination] = [await uriOn('p2', 'vm'), await uriOn('p2', name)]
    const writes = ['write -P 7 1M 5M', 'write -P 8 20M 64k', 'write -P 9 63M 1M', 'discard 2M 64k']
    await qemuIo(source, 'discard 0 64M', ...writes)
    await qemuIo(destination, 'write -P 1 4M 8M')
    const results = await convert(source, destination)
    assert.ok(results.length > 0 && results.every(result => result === 0), `${results}`)
    const expected = ['1024+1024', '2112+4032', '20480+64', '64512+1024']
    assert.equal([await allocation(source), await allocation(destination)], [expected, expected])
  })
}

test('a copy that spans holes keeps them, whichever of its volumes receives the command', async () => {
  await cluster.export('cloned', 512)
  const uris = [await uriOn('p3', 'mixed'), await uriOn('p3', 'cloned')]
  const sessions = await Promise.all(uris.map(uri => cluster.login(uri, initiators.a)))
  const list = Buffer.alloc(108)
  list.set([1, 0, 0, 64, 0, 0, 0, 0, 0, 0, 0, 28])
  for (const [index, session] of sessions.entries()) {
    const designator = (await session.run([0x12, 1, 0x83, 1])).data.subarray(4, 24)
    list.set([0xe4, 0, 0, 0, ...designator, 0, 0, 0, 0, 0, 0, 2, 0], 16 + 32 * index)
  }
  // The first 16 MiB.
  list.set([2, 0, 0, 24, 0, 0, 0, 1, 0, 0, 0x80, 0], 80)
  for (const session of sessions) {
    await qemuIo(uris[1]!, 'write -P 1 0 8M')
    const cdb = [0x83, ...Array(12).fill(0), list.length]
    assert.is((await session.run(cdb, list)).status, good)
    await qemuIo(uris[1]!, 'read -P 7 1M 1M', 'read -P 7 2112k 4032k')
    assert.equal(await allocation(uris[1]!), ['1024+1024', '2112+4032'])
  }
  for (const session of sessions) session.socket.destroy()
})

test('QEMU copies by itself if it has no session with the source on the same gateway', async () => {
  await cluster.export('elsewhere', 512)
  const results = await convert(await uriOn('p1', 'vm'), await uriOn('p2', 'elsewhere'))
  assert.ok(results.length > 0 && results.every(result => result < 0), `${results}`)
})

test('path checks, heartbeats and reservations overtake the writes that a limit holds', async () => {
  await cluster.export('slow', 512)
  const { other } = await cluster.paths('slow')
  const [writer, host] = [
    await cluster.login(other.uri, initiators.a),
    await cluster.login(other.uri, initiators.b),
  ]
  assert.is(await writer.write(0, 1), good)
  // Each write takes 512 s, so none of the commands below could wait for them.
  await run('volume set slow --bandwidth-max 1')
  for (let block = 0; block < 40; block++) writer.start(...writeCommand(block, 2))
  await writer.nextResponse()
  let written = 1
  const counting = (async () => {
    while (await writer.nextResponse().catch(() => null)) written++
  })()
  const heartbeat = (block: number, old: number) =>
    host.run(
      [0x89, 0, 0, 0, 0, 0, 0, 0, 0, block, 0, 0, 0, 1],
      Buffer.concat([Buffer.alloc(512, old), Buffer.alloc(512, 3)]),
    )
  assert.is((await host.run([0x00], 0)).status, good)
  assert.is((await heartbeat(100, 0)).status, good)
  assert.is((await heartbeat(39, 2)).status, good, 'it follows the write that it overlaps')
  assert.ok(written < 30, 'the limit holds the other writes')
  assert.is(await host.reserveOut('register', 0, 1), good)
  for (const session of [writer, host]) session.socket.destroy()
  await counting
})

test('every gateway accepts the last block as soon as one has reported it', async () => {
  await cluster.export('growing', 512)
  const uris = await Promise.all(['p1', 'p2', 'p3'].map(peer => uriOn(peer, 'growing')))
  const sessions = await Promise.all(uris.map(uri => cluster.login(uri, initiators.a)))
  let isGrowing = true
  const grow = async () => {
    for (let mib = 65; mib < 85; mib++)
      await cluster
        .api()
        .call('volume.resize', { params: { name: 'growing' }, body: { size: mib << 20 } })
    isGrowing = false
  }
  const use = async () => {
    for (let turn = 0; isGrowing; turn++) {
      const last = (await sessions[turn % 3]!.run([0x25])).data.subarray(0, 4)
      for (const session of sessions)
        assert.is((await session.run([0x28, 0, ...last, 0, 0, 1])).status, good)
    }
  }
  await Promise.all([grow(), use()])
  for (const session of sessions) session.socket.destroy()
})

test('a host that writes is warned once a disk is nearly full, and its writes succeed', async () => {
  const thresholdReached = 0x3807
  const session = await cluster.login((await cluster.paths()).other.uri, initiators.a)
  assert.is(await session.write(0, 1), good)
  assert.not.ok(session.attentions.includes(thresholdReached))
  // A thick volume takes the space without any writes.
  const { disks } = await cluster.api().call('capacity.show')
  const excess = disks.map(disk => disk.available! - 0.12 * (disk.used! + disk.available!))
  await run(`volume create ballast --policy small --thick --size ${Math.min(...excess) >> 20}MiB`)
  await until('the warning', async () => {
    assert.is(await session.write(0, 2), good)
    return session.attentions.includes(thresholdReached)
  })
  session.socket.destroy()
})

test.run()
