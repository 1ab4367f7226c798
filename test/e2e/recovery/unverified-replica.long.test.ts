// A peer that no other replica can confirm serves nothing, because it may have been restored from a
// snapshot of its machine (docs/internals/protocol.md, rules 57 to 59).
import { globSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { ClusterState } from '../../../src/data/state.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { apiOf, exportAt } from '../../helpers/cluster/api.ts'
import { askData, propose } from '../../helpers/cluster/data-socket.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { moveHead } from '../../helpers/cluster/replica-contents.ts'
import { pause, resume } from '../../helpers/faults/pause.ts'
import { until } from '../../helpers/until.ts'

const test = suite('replicas that cannot be verified')
const peers = ['p1', 'p2', 'p3']
const late = ['p1', 'p2']
let demo: DemoCluster

function scenario(name: string, run: () => Promise<void>, peerCount = 3): void {
  test(name, async () => {
    demo = new DemoCluster()
    try {
      await demo.up('--peers', `${peerCount}`, '--disk-size', '128MiB')
      await write(0xaa)
      await run()
    } finally {
      await demo.down()
    }
  })
}

scenario('a restored peer serves nothing while the other disks are late', async () => {
  const { dir, pid, data_pid } = demo.peer('p3')
  const image = join(demo.dir, 'image')
  await pause([pid!, data_pid!])
  await tool('cp', '-a', dir, image).finally(() => resume([pid!, data_pid!]))
  await demo.waitHealthy()
  await write(0xbb)
  await demo.killAtOnce(...peers)
  rmSync(dir, { recursive: true })
  renameSync(image, dir)
  await startWithLateDisks()
  await assertReadWaits()
  for (const peer of late) renameSync(awayOf(peer), diskOf(peer))
  await demo.waitHealthy()
  await moveHead(demo, 'p3')
  await read(0xbb)
})

scenario('a peer keeps its data from a majority that was restored', async () => {
  const restored = late.map(peer => ({
    ...demo.peer(peer),
    image: join(demo.dir, `${peer}.image`),
  }))
  await demo.killAtOnce(...peers)
  for (const { dir, image } of restored) await tool('cp', '-a', dir, image)
  for (const peer of peers) await demo.act('start', peer)
  await demo.waitHealthy()
  await write(0xbb)
  await demo.killAtOnce(...peers)
  for (const { dir, image } of restored) {
    rmSync(dir, { recursive: true })
    renameSync(image, dir)
  }
  for (const peer of late) await demo.act('start', peer)
  await adviceFor('peer_down')
  await demo.act('start', 'p3')
  // Any of the three may lead by now, and the voters of the other history withdraw.
  await until('a peer reports the rollback', async () => {
    const statusOf = (peer: string) => apiOf(demo.peer(peer).server).call('status.show')
    const statuses = await Promise.all(peers.map(statusOf))
    return statuses.some(({ reasons }) => reasons[0]?.code === 'voters_rolled_back')
  })
  await demo.killAtOnce(...late)
  // The end of p3's last resync may be missing from its state, so that its replicas do not count yet.
  const recover = ['cluster', 'recover', '--allow-data-loss', '--confirm', 'demo']
  await until('p3 is recovered', () => demo.json('p3', ...recover).then(Boolean, () => false))
  await demo.json('p3', 'policy', 'set', 'default', '--min-in-sync', '1')
  const { uri } = await demo.json<{ uri: string }>('p3', 'export', 'create', 'demo', '--takeover')
  await qemuIo(uri, 'read -P 0xbb 0 8M')
})

scenario('the only replica left after a power failure waits for the operator', async () => {
  await demo.killAtOnce(...peers)
  await startWithLateDisks()
  const next = await adviceFor('replica_unverified')
  assert.match(
    next,
    /^bring back disk . on p[12], disk . on p[12];.* on p3, .* shoal cluster vouch$/,
  )
  await assertReadWaits()
  assert.match(await recoverPolicy().then(JSON.stringify, String), 'shoal cluster vouch')
  const removal = ['peer', 'remove', 'p2', '--force', '--allow-degraded', '--confirm', 'p2']
  assert.match(await demo.json('p3', ...removal).then(JSON.stringify, String), 'not confirmed')
  await recoverPolicy('--restored')
  await read(0xaa)
  for (const peer of late) renameSync(awayOf(peer), diskOf(peer))
  await demo.waitHealthy()
  await moveHead(demo, 'p2')
  await read(0xaa)
})

scenario('the only replica left continues when the operator vouches for its peer', async () => {
  await demo.killAtOnce(...peers)
  await startWithLateDisks()
  await adviceFor('replica_unverified')
  await demo.json('p3', 'cluster', 'vouch')
  await readOnceServed(0xaa)
  for (const peer of late) renameSync(awayOf(peer), diskOf(peer))
  await demo.waitHealthy()
  await moveHead(demo, 'p2')
  await read(0xaa)
})

for (const hasTieBreaker of [false, true])
  scenario(
    `one of two servers that are never restored continues by itself (tie-breaker: ${hasTieBreaker})`,
    async () => {
      if (hasTieBreaker) await demo.json('p1', 'cluster', 'tie-breaker', `file://${demo.dir}`)
      await demo.waitHealthy()
      await demo.killAtOnce('p1', 'p2')
      const file = join(demo.peer('p1').dir, 'shoal.toml')
      writeFileSync(
        file,
        readFileSync(file, 'utf8').replace('[data]', '[data]\nnever_restored = true'),
      )
      await demo.act('start', 'p1')
      await readOnceServed(0xaa)
      await write(0xbb)
      await demo.act('start', 'p2')
      await demo.waitHealthy()
      await moveHead(demo, 'p2')
      await read(0xbb)
    },
    2,
  )

scenario('the only voter is restored while the other server is off', restoreOnlyVoter, 2)

async function restoreOnlyVoter(): Promise<void> {
  const [{ dir }, image] = [demo.peer('p1'), join(demo.dir, 'image')]
  for (const peer of ['p2', 'p1']) await demo.act('stop', peer)
  await tool('cp', '-a', dir, image)
  for (const peer of ['p1', 'p2']) await demo.act('start', peer)
  await demo.waitHealthy()
  await write(0xbb)
  for (const peer of ['p2', 'p1']) await demo.act('stop', peer)
  rmSync(dir, { recursive: true })
  renameSync(image, dir)
  await demo.act('start', 'p1')
  assert.match(await adviceFor('tie_break_unconfirmed'), /^start p2; .* cluster vouch$/)
  assert.not.match(await readOutput('read 0 4k'), 'exit 0')
  await demo.act('start', 'p2')
  assert.match(await adviceFor('only_log_lost'), 'shoal cluster recover')
  const vouched = demo.json('p1', 'cluster', 'vouch')
  assert.match(await vouched.then(JSON.stringify, String), 'is outdated')
  assert.not.match(await readOutput('read 0 4k'), 'exit 0')
  await demo.json('p1', 'cluster', 'recover', '--allow-data-loss', '--confirm', 'demo')
  // For a moment, the status calls the second server down and advises this, which must discard nothing.
  // It is refused while the disk of that server is being opened.
  await until('the recovery of the policy', () => recoverPolicy().then(Boolean, () => false))
  await exportAt(apiOf(demo.peer('p1').server), 'demo', { limitMs: 60_000 })
  await readOnceServed(0xbb)
}

scenario('a process that was resumed from a snapshot exits, and its disk is rebuilt', async () => {
  const { dir } = demo.peer('p3')
  const state = await askData<ClusterState>(dir, 'state.get')
  const own = state.peers.find(peer => peer.name === 'p3')!
  const { id, store } = state.disks.find(disk => disk.peer === own.id)!
  // A resumed process finds this in the cluster state: a position that it has reached in its lost future.
  const future = { type: 'announce_store', disk: id, store, session: 2 ** 40 }
  await propose(dir, future).catch(error => assert.match(String(error), /closed|ECONNRESET/))
  await demo.waitForEvent('store_unfit')
  await demo.waitHealthy()
  await moveHead(demo, 'p3')
  await read(0xaa)
})

for (const command of [['vouch'], ['continue-alone', '--confirm', 'demo']])
  scenario(
    `one of two servers that starts alone needs only ${command[0]}`,
    () => startOneOfTwo(command),
    2,
  )

async function startOneOfTwo(command: string[]): Promise<void> {
  await demo.json('p1', 'cluster', 'tie-breaker', `file://${demo.dir}`)
  await demo.killAtOnce('p1', 'p2')
  await demo.act('start', 'p1')
  assert.match(await adviceFor('tie_break_unconfirmed'), /^start p2; .* cluster vouch$/)
  assert.is((await demo.json<{ leader: string | null }>('p1', 'cluster', 'show')).leader, null)
  await demo.json('p1', 'cluster', ...command)
  await readOnceServed(0xaa)
  await write(0xbb)
  await demo.act('start', 'p2')
  await demo.waitHealthy()
  await moveHead(demo, 'p2')
  await read(0xbb)
}

scenario('one of two servers is restored to a time at which it ran alone', restoreLoneServer, 2)

async function restoreLoneServer(): Promise<void> {
  await demo.json('p1', 'cluster', 'tie-breaker', `file://${demo.dir}`)
  await demo.waitHealthy()
  await demo.act('stop', 'p2')
  await write(0xbb)
  const { dir } = demo.peer('p1')
  const image = join(demo.dir, 'image')
  await demo.act('stop', 'p1')
  await tool('cp', '-a', dir, image)
  // The tie-breaker confirms an ordinary restart of the only voter.
  await demo.act('start', 'p1')
  await readOnceServed(0xbb)
  await demo.act('start', 'p2')
  await demo.waitHealthy()
  await write(0xcc)
  await demo.killAtOnce('p1', 'p2')
  rmSync(dir, { recursive: true })
  renameSync(image, dir)
  await demo.act('start', 'p1')
  assert.match(await adviceFor('tie_break_lost'), /^start p2; /)
  const consent = demo.json('p1', 'cluster', 'continue-alone', '--confirm', 'demo')
  assert.match(await consent.then(JSON.stringify, String), 'cannot continue alone')
  assert.is((await demo.json<{ leader: string | null }>('p1', 'cluster', 'show')).leader, null)
  await demo.act('start', 'p2')
  await demo.waitHealthy()
  await moveHead(demo, 'p1')
  await read(0xcc)
}

scenario('a server is restored before the other has voted again', restoreBeforeSecondVote, 2)

async function restoreBeforeSecondVote(): Promise<void> {
  await demo.json('p1', 'cluster', 'tie-breaker', `file://${demo.dir}`)
  await demo.waitHealthy()
  await demo.act('stop', 'p2')
  await write(0xbb)
  const [{ dir }, image] = [demo.peer('p1'), join(demo.dir, 'image')]
  await demo.act('stop', 'p1')
  await tool('cp', '-a', dir, image)
  await demo.act('start', 'p1')
  await readOnceServed(0xbb)
  await write(0xcc)
  await killAfterProgress()
  rmSync(dir, { recursive: true })
  renameSync(image, dir)
  await demo.act('start', 'p1')
  await adviceFor('tie_break_lost')
  assert.not.match(await readOutput('read 0 4k'), 'exit 0')
  // The other server has nothing newer, so the image is the best that is left.
  await demo.act('start', 'p2')
  await demo.waitHealthy()
  await read(0xbb)
  // Neither the record of the lost time nor a crash keeps the only voter from continuing.
  await demo.act('stop', 'p2')
  await write(0xdd)
  await killAfterProgress()
  await demo.act('start', 'p1')
  await readOnceServed(0xdd)
}

/** Kills p1 once the tie-breaker has the last index that it has applied. */
async function killAfterProgress(): Promise<void> {
  await until('the record of the progress', async () => {
    const [file] = globSync(join(demo.dir, 'tie-breaker-*/alone'))
    const { index } = await askData<ClusterState>(demo.peer('p1').dir, 'state.get')
    return file !== undefined && JSON.parse(readFileSync(file, 'utf8')).index === index
  })
  await demo.killAtOnce('p1')
}

scenario('a disk in service that is rolled back by seconds returns no old data', rollBackDisk, 1)

/** The image is too young for the periodic check of the disk, so only the checksums can reveal it. */
async function rollBackDisk(): Promise<void> {
  const [disk, image] = [diskOf('p1'), join(demo.dir, 'image')]
  const copy = async (from: string, to: string) => {
    const pids = [demo.peer('p1').data_pid!]
    await pause(pids)
    await tool('dd', `if=${from}`, `of=${to}`, 'bs=1M', 'conv=notrunc,fsync').finally(() =>
      resume(pids),
    )
  }
  await demo.waitForFold()
  await copy(disk, image)
  await write(0xbb)
  await copy(image, disk)
  await qemuIo(demo.uri, ...[0, 1, 2, 3].map(block => `write -P 9 ${8192 + block * 4}k 4k`))
  const refusal = /Input\/output error|exit 124/
  assert.match(await readOutput('read -P 0xbb 0 8M'), refusal)
  await demo.act('kill', 'p1')
  await demo.act('start', 'p1')
  assert.not.match(await readOutput('read -P 0xbb 0 8M'), /verification failed|exit 0/)
}

async function adviceFor(code: string): Promise<string> {
  const { reasons } = await demo.waitFor(code, now => now.reasons.some(one => one.code === code))
  return reasons.find(one => one.code === code)!.next
}

const acceptLoss = ['--allow-data-loss', '--confirm', 'default']
const recoverPolicy = (...flags: string[]) =>
  demo.json('p1', 'policy', 'recover', 'default', ...acceptLoss, ...flags)
const diskOf = (peer: string) => join(demo.peer(peer).dir, 'disks', 'disk1')
const awayOf = (peer: string) => join(demo.dir, `${peer}.disk`)
const write = (byte: number) => qemuIo(demo.uri, `write -P ${byte} 0 8M`)
const read = (byte: number) => qemuIo(demo.uri, `read -P ${byte} 0 8M`)

const readOnceServed = (byte: number) =>
  until('a read', () =>
    read(byte).then(
      () => true,
      () => false,
    ),
  )

async function startWithLateDisks(): Promise<void> {
  for (const peer of late) renameSync(diskOf(peer), awayOf(peer))
  for (const peer of peers) await demo.act('start', peer)
  await until('the late disks are down', async () => {
    const { disks_down } = await askData<ClusterState>(demo.peer('p1').dir, 'state.get')
    return disks_down.length >= late.length
  })
}

/** The leader would evict the late disks within a third of this time. */
async function assertReadWaits(): Promise<void> {
  assert.match(await readOutput('read 0 4k'), 'exit 124')
}

/** Returns the output and the exit status of one command of qemu-io, which may take 20 s. */
function readOutput(request: string): Promise<string> {
  const command = ['timeout', '20', 'qemu-io', '-r', '-f', 'raw', '-c', request, demo.uri]
  return tool('sh', '-c', '"$@" 2>&1; echo "exit $?"', 'sh', ...command)
}

test.run()
