// A peer that serves 1,000 volumes is killed, paused and partitioned, and then the whole cluster is
// restarted. The test also prints the idle memory and CPU use. SHOAL_VOLUMES sets the number of
// volumes.
import { readFileSync } from 'node:fs'
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { pause, resume } from '../../helpers/faults/pause.ts'
import { ManyVolumes } from '../../helpers/scenarios/many-volumes.ts'
import { sized } from '../../helpers/size.ts'
import { sleep } from '../../helpers/sleep.ts'

const count = Number(process.env.SHOAL_VOLUMES ?? sized(200, 1_000))
const limitMs = 600_000
const idleMs = 10_000
const ticksPerSecond = 100

const test = suite('takeover of many volumes')
// A smaller disk has metadata space for only a few hundred volumes.
const many = new ManyVolumes({ count, diskBytes: 2 ** 31 })
const { net } = many
before(test, () => net.up())
test.after(() => net.down())

test('all volumes of a killed peer are taken over', async () => {
  await many.killAndTakeOver(printResourceUse)
  await net.start('p1')
  await net.waitHealthy(limitMs)
})

test('all volumes of a paused or partitioned peer are taken over', async () => {
  const { control, data } = net.pids('p2')
  await pause([data!, control!])
  await many.timed('writable elsewhere after a pause', () => many.use('p3'))
  resume([data!, control!])
  await net.waitHealthy(limitMs)
  net.split(['p3'], ['p1', 'p2'])
  await many.timed('writable elsewhere after a partition', () => many.use('p1'))
  net.heal()
  await net.waitHealthy(limitMs)
  await many.verifyData()
})

test('one request moves all volumes from a running peer, and from a killed one', async () => {
  await many.timed('moved from a running peer', () => many.move('p1', 'p2', true))
  await net.kill('p2')
  await many.timed('moved after a kill', () => many.move('p2', 'p1'))
  await net.start('p2')
  await net.waitHealthy(limitMs)
  await many.verifyData()
})

test('all volumes are served again after every peer is killed', async () => {
  await Promise.all(net.names.map(name => net.kill(name)))
  await many.timed('writable after a restart of all', async () => {
    await Promise.all(net.names.map(name => net.start(name)))
    await many.use('p1')
  })
  await net.waitHealthy(limitMs)
  await many.verifyData()
  await printResourceUse()
})

/** Prints the memory use and idle CPU use of each process. */
async function printResourceUse(): Promise<void> {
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

test.run()
