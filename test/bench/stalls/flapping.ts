// The scenarios of the stall benchmark in which a port is dead for 3 s of every 7. Each trial has a
// cluster of its own, and adds up the time for which a client on a healthy peer waits.
import { execFile } from 'node:child_process'
import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { ReconnectingLoad } from '../../helpers/clients/reconnecting-load.ts'
import { createVolume, exportAt } from '../../helpers/cluster/api.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { NetCommands } from '../../helpers/cluster/net-commands.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { sleep } from '../../helpers/sleep.ts'

const outageMs = 3_000
const periodMs = 7_000
/** A shorter interval between two writes is no stall. */
const stallMsMin = 500
const pauseMs = 100
const sampleMs = 20
const volumeBytes = 2 ** 22
/** A voter that has just started claims later, and a new cluster evicts later. */
const warmUpMs = 10_000

/** `aim` bounds the ratio to release 1.1. */
export const flappingCases = [
  { key: 'flapping-link', name: 'the link between two servers flaps', peers: 2, aim: 0.25 },
  { key: 'flapping-leader', name: 'the port of a leader of three flaps', peers: 3, aim: 0.5 },
]

/** The settings of one trial. */
export interface FlappingTrial {
  peers: number
  /** The built checkout that the peers run. */
  root: string
  seconds: number
  /** A trial that stalls for this long prints its stalls and the cluster's events. */
  explainMs: number
}

/** Returns the milliseconds for which a client stalls, while the port of the first leader flaps. */
export async function measureFlapping(trial: FlappingTrial): Promise<number> {
  const program = join(trial.root, 'bin/shoal')
  const programs = { p1: program, p2: program, p3: program }
  const net = new NetCluster({ peers: trial.peers, groups: 4, diskBytes: 96 * 2 ** 20, programs })
  try {
    await net.up()
    if (trial.peers === 2) await setTieBreaker(net)
    const victim = await net.leader()
    const others = net.names.filter(name => name !== victim)
    const { api } = net.peer(others[0]!)
    await createVolume(api, 'v', volumeBytes)
    const { uri } = await exportAt(api, 'v', { limitMs: hangGuardMs })
    const load = new ReconnectingLoad(uri, volumeBytes, 1, pauseMs)
    await Promise.all([load.waitForProgress(), sleep(warmUpMs)])
    const beganMs = Date.now()
    const endMs = beganMs + trial.seconds * 1000
    const watched = watchStalls(load, endMs)
    for (let atMs = beganMs; atMs < endMs; atMs += periodMs) {
      await changeDrops(net, victim, '-A')
      await sleep(outageMs)
      await changeDrops(net, victim, '-D')
      await sleep(Math.max(0, atMs + periodMs - Date.now()))
    }
    const stalls = await watched
    await load.stop()
    const totalMs = stalls.reduce((sum, stall) => sum + stall.ms, 0)
    if (totalMs >= trial.explainMs) {
      for (const { atMs, ms } of stalls) console.error(`${atMs - beganMs} stall of ${ms} ms`)
      for (const { time_ms, message } of await api.call('event.list', { query: {} }))
        if (time_ms >= beganMs) console.error(`${time_ms - beganMs} ${message}`)
    }
    return totalMs
  } finally {
    await net.down()
  }
}

/** Adds or deletes the rules that isolate `victim`. `NetCluster.split` would block the client meanwhile. */
async function changeDrops(net: NetCluster, victim: string, action: '-A' | '-D'): Promise<void> {
  const changes = net.peers.map(({ name, namespace }) => {
    const match = name === victim ? ['-i', 'eth0'] : ['-s', net.peer(victim).address]
    const rule = ['iptables', '-w', action, 'INPUT', ...match, '-j', 'DROP']
    return promisify(execFile)('ip', ['netns', 'exec', namespace, ...rule])
  })
  await Promise.all(changes)
}

async function setTieBreaker(net: NetCluster): Promise<void> {
  const share = join(net.dir, 'share')
  mkdirSync(share)
  await net.peer('p1').api.call('tie_breaker.set', { body: { url: `file://${share}` } as never })
  for (const name of net.names) await new NetCommands(net).untilTieBreakerReady(name)
}

async function watchStalls(load: ReconnectingLoad, endMs: number) {
  const stalls: { atMs: number; ms: number }[] = []
  while (Date.now() < endMs) {
    const [atMs, writes] = [Date.now(), load.writes]
    while (load.writes === writes && Date.now() < endMs) await sleep(sampleMs)
    const ms = Date.now() - atMs - pauseMs
    if (ms >= stallMsMin) stalls.push({ atMs, ms })
  }
  return stalls
}
