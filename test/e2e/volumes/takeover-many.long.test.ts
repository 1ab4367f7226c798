// A thousand volumes of one peer: taken over together when it is killed, paused or cut off, served
// again after a restart of all, and what they cost meanwhile. SHOAL_VOLUMES chooses how many.
import { readFileSync } from 'node:fs'
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { pause, wake } from '../../helpers/faults/pause.ts'
import { ManyVolumes } from '../../helpers/scenarios/many-volumes.ts'
import { sleep } from '../../helpers/sleep.ts'

const count = Number(process.env.SHOAL_VOLUMES ?? 1_000)
const limitMs = 600_000
const idleMs = 10_000
const ticksPerSecond = 100

const takeover = suite('take-over of many volumes')
// A small disk has room for the tables of some hundred volumes only.
const many = new ManyVolumes({ count, diskBytes: 2 ** 31 })
const { net } = many
before(takeover, () => net.up())
takeover.after(() => net.down())

takeover('many volumes of a killed peer are taken over together', async () => {
  await many.takenOver(tellCost)
  await net.start('p1')
  await net.waitHealthy(limitMs)
})

takeover('and those of a peer that stands still, and of one that is cut off', async () => {
  const { control, data } = net.pids('p2')
  await pause([data!, control!])
  await many.timed('writable elsewhere after a pause', () => many.use('p3'))
  wake([data!, control!])
  await net.waitHealthy(limitMs)
  net.split(['p3'], ['p1', 'p2'])
  await many.timed('writable elsewhere after a partition', () => many.use('p1'))
  net.heal()
  await net.waitHealthy(limitMs)
  await many.expectRight()
})

takeover('they are served again after the death of all', async () => {
  await Promise.all(net.names.map(name => net.kill(name)))
  await many.timed('writable after a restart of all', async () => {
    await Promise.all(net.names.map(name => net.start(name)))
    await many.use('p1')
  })
  await net.waitHealthy(limitMs)
  await many.expectRight()
  await tellCost()
})

/** Memory of each process, and the share of a core that it uses while nothing happens. */
async function tellCost(): Promise<void> {
  const before = net.names.map(usage)
  await sleep(idleMs)
  for (const [at, name] of net.names.entries()) {
    const after = usage(name)
    for (const part of ['control', 'data'] as const) {
      const ticks = after[part].ticks - before[at]![part].ticks
      const share = ((100 * ticks) / ticksPerSecond / (idleMs / 1_000)).toFixed(1)
      console.log(`      ${name} ${part}: ${after[part].mib} MiB, idle ${share} % of a core`)
    }
  }
}

function usage(name: string) {
  const { control, data } = net.pids(name)
  return { control: usageOf(control!), data: usageOf(data!) }
}

function usageOf(pid: number): { mib: number; ticks: number } {
  const status = readFileSync(`/proc/${pid}/status`, 'utf8')
  const stat = readFileSync(`/proc/${pid}/stat`, 'utf8')
    .replace(/^.*\) /, '')
    .split(' ')
  const mib = Math.round(Number(/VmRSS:\s+(\d+)/.exec(status)![1]) / 1024)
  return { mib, ticks: Number(stat[11]) + Number(stat[12]) }
}

takeover.run()
