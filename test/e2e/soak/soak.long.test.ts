// Runs five peers, a restricted client and the partner of two mirrors for two hours, with verified clients,
// constant administration, and random kills, pauses, partitions and path faults. No data may be wrong, no
// process may crash, and the peers that are never killed must stop growing.
//
// SHOAL_SOAK_MINUTES and SHOAL_SOAK_SEED set the duration and the seed. The seed fixes the faults, but
// not their timing. After a failure, the peers' directories are kept.
import { renameSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { History } from '../../helpers/clients/history.ts'
import { isHealthy } from '../../helpers/cluster/health.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { Dice } from '../../helpers/dice.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { isShortForm, sized } from '../../helpers/size.ts'
import { sleep } from '../../helpers/sleep.ts'
import { fillHistory } from './aging.ts'
import { chores } from './chores.ts'
import type { Client, SharingClient } from './clients.ts'
import { Faults, networks, parts, survivors } from './faults.ts'
import { incoming, partner, provisionMirrors } from './mirrors.ts'
import { Operator } from './operator.ts'
import { Resources } from './resources.ts'
import { Run } from './run.ts'
import { diskBytes, provision, sharingClients, soleClients, volumeNames } from './volumes.ts'

requireRoot('creating network namespaces')

const durationMs = Number(process.env.SHOAL_SOAK_MINUTES ?? sized(20, 120)) * 60_000
const seed = Number(process.env.SHOAL_SOAK_SEED ?? 1)
const calmMsMax = 20_000
const sampleMs = 2_000
const permanent = [...volumeNames, incoming]

const test = suite('soak')
const net = new NetCluster({ peers: 5, networks, diskBytes, resyncBackoff: false })
const [run, dice, history] = [new Run(net), new Dice(seed), new History()]
const watched: Resources[] = []
let sole: Client[] = []
let clients: (Client | SharingClient)[] = []
let faults: Faults

/** Adds a test whose failure keeps the evidence, and fails the later ones. */
function step(name: string, body: () => Promise<void> | void): void {
  test(name, async () => {
    run.throwIfFailed()
    try {
      await body()
    } catch (thrown) {
      run.fail(thrown)
    }
    run.throwIfFailed()
  })
}

function startChores(): (() => Promise<void>)[] {
  return chores.map(([chore, pauseMs]) => {
    const own = dice.fork()
    let round = 0
    return run.repeat(async () => {
      await chore(new Operator(run, own), sole, round++)
      run.count(`rounds of ${chore.name}`)
      await sleep(pauseMs)
    })
  })
}

async function waitForEveryClient(): Promise<void> {
  const goals = clients.map(client => client.replies + 5)
  for (const [at, client] of clients.entries())
    await run.until(`the client of ${client.name}`, () => client.replies >= goals[at]!)
}

before(test, async () => {
  await net.up()
  run.members.push(...net.peers)
  await provision(run)
  await provisionMirrors(run)
  await Promise.all([
    fillHistory(run, net.peer('p3'), 'plain'),
    fillHistory(run, net.peer(partner), incoming),
  ])
  sole = soleClients(run, dice)
  clients = [...sole, ...sharingClients(run, dice, history)]
  await Promise.all(sole.map(client => client.fill()))
  faults = new Faults(run, dice.fork())
  for (const name of survivors)
    for (const part of parts) watched.push(new Resources(`${name} ${part}`, net.pids(name)[part]!))
})

test.after(async () => {
  for (const client of clients) client.close()
  for (const [what, count] of [...run.counts].sort()) console.log(`  ${what}: ${count}`)
  for (const one of watched) for (const { text } of one.report()) console.log(`  ${text}`)
  if (run.hasFailed) {
    await Promise.all(net.names.map(name => net.kill(name)))
    const kept = join(tmpdir(), `shoal-soak-${process.pid}`)
    renameSync(net.dir, kept)
    console.log(`  the peers of seed ${seed} are kept in ${kept}`)
  }
  await net.down()
})

step('every read is correct, and every client continues after each fault', async () => {
  const calm = dice.fork()
  const stopClients = clients.map(client => run.repeat(() => client.step()))
  const stopChores = startChores()
  const stopSampling = run.repeat(() => {
    for (const one of watched) one.sample()
    return sleep(sampleMs)
  })
  try {
    for (const endMs = performance.now() + durationMs; performance.now() < endMs;) {
      await faults.inject()
      await waitForEveryClient()
      await sleep(calm.below(calmMsMax))
      faults.findCrashes()
    }
  } catch (thrown) {
    run.fail(thrown)
  }
  await Promise.all([stopSampling, ...stopChores].map(stop => stop()))
  await Promise.all(stopClients.map(stop => stop()))
})

step('the cluster becomes healthy, and finishes its tasks', async () => {
  const operator = new Operator(run, dice)
  await operator.change('schedule.remove', { params: { name: 'scheduled' } }, 'not_found')
  await operator.ask('task.list', {}, tasks => tasks.length === 0)
  await operator.ask('volume.list', {}, volumes => volumes.length === permanent.length)
  for (const peer of net.peers)
    await new Operator(run, dice, peer).ask('status.show', {}, isHealthy)
})

step('a scrub finds nothing, and all data is read back', async () => {
  for (const name of permanent) assert.ok(await new Operator(run, dice).scrub(name), name)
  for (const client of clients) await client.verify()
  run.log(`the shared volume: ${JSON.stringify(await history.expectLinearizable())}`)
  assert.ok(run.counts.has('compression seen'), 'the compressed volume was never compressed')
})

step('no process has crashed, and no command has failed with an internal error', () => {
  faults.findCrashes()
  assert.ok(run.bugs.size === 0, [...run.bugs].join('; '))
})

// The short form ends before the processes have warmed up.
if (!isShortForm) {
  step('memory, descriptors and threads have stayed flat', () => {
    const grown = watched.flatMap(one => one.report()).filter(line => !line.isFlat)
    assert.ok(grown.length === 0, grown.map(line => line.text).join('; '))
  })
}

test.run()
