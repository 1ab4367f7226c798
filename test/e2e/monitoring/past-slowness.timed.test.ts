// Causes five kinds of slowness in a real cluster, each for one minute. Afterwards, and after a restart of
// all peers, `shoal top --at` and the console must name the cause of each minute, and none for a quiet one.
// The recording has the resolution of a minute, so this takes a quarter of an hour.
// Other work on the machine would be a true cause too, so it runs alone.
import { execFileSync } from 'node:child_process'
import { statSync } from 'node:fs'
import { join } from 'node:path'
import type { Browser } from 'playwright-core'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Reply } from '../../../src/api/contract.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { before } from '../../helpers/before.ts'
import { ConsoleTab, launchBrowser, textOf } from '../../helpers/clients/console-tab.ts'
import { Load, untilStopped } from '../../helpers/clients/fio-load.ts'
import { createVolume, exportAt } from '../../helpers/cluster/api.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { FaultyDisk } from '../../helpers/faults/faulty-disk.ts'
import { delayLink } from '../../helpers/faults/link-delay.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { runShoal } from '../../helpers/run-shoal.ts'
import { sleep } from '../../helpers/sleep.ts'
import { until } from '../../helpers/until.ts'

type Minute = Reply<'trend.minute'>

const [MiB, minuteMs] = [2 ** 20, 60_000]
/** A fault ends at this point of its minute, so that it leaves no trace in the next. */
const faultEndMs = 47_000
/** What the verdict about each minute must say. */
const expected = {
  none: /^It was not the storage: the requests of shop-db took/,
  disk: /because disk 3 on p3 was slow/,
  link: /because the link from p1 to p2 was slow/,
  neighbour: /because batch \(.*\) kept its disks busy/,
  limit: /at its I\/O limit/,
  rebuild: /because a rebuild/,
}
type Cause = keyof typeof expected

requireRoot('a network namespace for each peer')
const test = suite('was it the storage?')
// Shoal would evict an SSD that is so slow. The fourth peer does not record.
const net = new NetCluster({ peers: 4, diskless: ['p4'], diskClass: 'hdd', resyncBackoff: false })
const disks = new Map<string, FaultyDisk>()
const minutes = new Map<Cause, number>()
const uris = { db: '', batch: '' }
const loads: Load[] = []
let browser: Browser | undefined

const api = () => net.peer('p1').api
const diskPath = (peer: string) => join(peerPaths(net.peer(peer).dir).diskDir, 'disk1')

before(test, async () => {
  await net.up()
  net.addHost()
  for (const peer of ['p1', 'p2', 'p3']) {
    await net.stop(peer)
    disks.set(peer, await FaultyDisk.over(diskPath(peer)))
    await net.start(peer)
    await net.waitHealthy(hangGuardMs)
  }
  await shoal('p1', 'project', 'create', 'shop', '--prefix', 'shop-')
  await createVolume(api(), 'shop-db', 64 * MiB)
  await createVolume(api(), 'batch', 192 * MiB)
  uris.db = (await exportAt(api(), 'shop-db', { limitMs: hangGuardMs })).uri
  uris.batch = (await exportAt(net.peer('p2').api, 'batch', { limitMs: hangGuardMs })).uri
})
test.after(async () => {
  for (const load of loads) load.kill()
  await browser?.close()
  for (const name of net.names) await net.kill(name)
  for (const disk of disks.values()) await disk.end()
  await net.down()
})

async function shoal(peer: string, ...args: string[]): Promise<string> {
  const server = `unix:${peerPaths(net.peer(peer).dir).apiSocket}`
  const { code, stdout, stderr } = await runShoal([...args, '--server', server])
  assert.is(code, 0, stderr)
  return stdout
}

function startLoad(uri: string, ...options: string[]): Load {
  loads.push(Load.writes(uri, untilStopped, options))
  return loads.at(-1)!
}

function limitDisks(bytesPerSecond: number): void {
  for (const disk of disks.values()) disk.limit(0, bytesPerSecond)
}

/**
 * Waits for the next minute, and runs the fault that `begin` starts in it. `begin` returns what
 * ends it.
 */
async function inNextMinute(cause: Cause, begin: () => Promise<() => unknown>): Promise<void> {
  const startMs = Math.ceil(Date.now() / minuteMs) * minuteMs
  await sleep(startMs + 500 - Date.now())
  minutes.set(cause, startMs)
  const end = await begin()
  await sleep(startMs + faultEndMs - Date.now())
  await end()
}

async function slowDisk() {
  disks.get('p3')!.limit(20)
  return () => disks.get('p3')!.limit(0)
}

async function slowLink() {
  const cut = await delayLink(net, 'p2', 40)
  return () => {
    net.reconnect('p2')
    cut()
  }
}

async function busyNeighbour() {
  limitDisks(6 * MiB)
  const load = startLoad(uris.batch, '--rw=write', '--bs=256k', '--iodepth=8', '--size=192M')
  return async () => {
    await load.stop()
    limitDisks(0)
  }
}

/** The recorder p3 is down meanwhile, and its disk is erased for the rebuild. */
async function limit() {
  await shoal('p1', 'volume', 'set', 'shop-db', '--iops-max', '10')
  return () => shoal('p1', 'volume', 'set', 'shop-db', '--iops-max', 'none')
}

async function erase(peer: string): Promise<void> {
  await net.stop(peer)
  await disks.get(peer)!.end()
  const path = diskPath(peer)
  execFileSync('fallocate', ['--punch-hole', '--length', `${statSync(path).size}`, path])
  disks.set(peer, await FaultyDisk.over(path))
}

async function rebuild() {
  await net.start('p3')
  await until('the rebuild', async () => {
    const tasks = await api().call('task.list')
    return tasks.some(one => one.kind === 'rebuild' || one.kind === 'resync')
  })
  limitDisks(3 * MiB)
  return () => limitDisks(0)
}

async function assertCauses(peer: string): Promise<void> {
  for (const [cause, startMs] of minutes) {
    const at = ['top', '--at', new Date(startMs).toISOString(), '--volume', 'shop-db']
    const minute: Minute = JSON.parse(await shoal(peer, ...at, '--json'))
    assert.is(minute.verdicts[0]!.cause, cause, `${cause} on ${peer}: ${JSON.stringify(minute)}`)
    assert.match(minute.verdicts[0]!.summary, expected[cause])
  }
}

test('a volume is slowed in five ways', async () => {
  const load = startLoad(uris.db, '--iodepth=1', '--thinktime=15ms')
  const quiet = async () => () => undefined
  await inNextMinute('none', quiet)
  await inNextMinute('none', quiet)
  await inNextMinute('disk', slowDisk)
  await inNextMinute('link', slowLink)
  await inNextMinute('neighbour', busyNeighbour)
  await erase('p3')
  await inNextMinute('limit', limit)
  await inNextMinute('rebuild', rebuild)
  await net.waitHealthy(hangGuardMs)
  await sleep(minuteMs - (Date.now() % minuteMs))
  await load.stop()
})

test('the command names the cause of each minute, with its evidence', async () => {
  const top = (cause: Cause, ...args: string[]) =>
    shoal('p1', 'top', ...args, '--at', new Date(minutes.get(cause)!).toISOString())
  for (const cause of minutes.keys()) console.log(await top(cause, '--volume', 'shop-db'))
  await assertCauses('p1')
  assert.match(await top('disk'), /^shop-db +p1 .* disk 3 on p3$/m)
  assert.match(await top('disk'), /^slowest +[\d.]+ms for a write of 4KiB on shop-db/m)
  assert.match(await top('disk', 'disk', '--sort', 'latency'), /^DISK .*\n +3 +p3 /m)
  assert.match(await top('neighbour', '--volume', 'shop-db'), /^neighbours +batch: .*usually 0/m)
  assert.match(await top('rebuild', '--volume', 'shop-db'), /^tasks +(rebuild|resync)/m)
  assert.match(await top('rebuild'), /^events /m)
})

test('every peer gives the same answers after a restart of all', async () => {
  await Promise.all(net.names.map(name => net.stop(name)))
  await Promise.all(net.names.map(name => net.start(name)))
  await net.waitHealthy(hangGuardMs)
  for (const peer of ['p3', 'p4']) await assertCauses(peer)
})

async function openConsole(...tokenFlags: string[]): Promise<ConsoleTab> {
  browser ??= await launchBrowser()
  const { token } = JSON.parse(await shoal('p1', 'token', 'create', ...tokenFlags, '--json'))
  const tab = await ConsoleTab.open(browser, `https://${net.peer('p2').address}:8440`)
  await tab.signIn(token)
  await tab.button('Sign out').waitFor()
  return tab
}

function open(tab: ConsoleTab, path: string): Promise<unknown> {
  return tab.page.goto(`https://${net.peer('p2').address}:8440/#/${path}`)
}

/** Returns the text of the card of a minute, once that has its verdict. */
async function cardText(tab: ConsoleTab, cause: Cause): Promise<string> {
  const time = new Date(minutes.get(cause)!).toTimeString().slice(0, 5)
  const card = tab.page.getByRole('region', { name: new RegExp(`^At .* ${time}$`) })
  await card.locator('.verdicts .callout').first().waitFor()
  return textOf(card)
}

/** Clicks the chart of the latency where the pointer shows the minute of `cause`. */
async function clickMinute(tab: ConsoleTab, title: string, cause: Cause): Promise<void> {
  const time = `${new Date(minutes.get(cause)!).toTimeString().slice(0, 5)}:00`
  const [chart, plot] = [tab.region(title), tab.region(title).locator('.u-over')]
  const hovered: number[] = []
  await until('the minute is in the chart', async () => {
    for (let x = 1; x < (await plot.boundingBox())!.width; x += 6) {
      await plot.hover({ position: { x, y: 20 } })
      if ((await textOf(chart.locator('header'))).endsWith(time)) hovered.push(x)
      else if (hovered.length > 0) break
    }
    return hovered.length > 0
  })
  await plot.click({ position: { x: hovered[Math.floor(hovered.length / 2)]!, y: 20 } })
}

test('the console names the causes on the pages of the volume, a disk and a peer', async () => {
  const tab = await openConsole('alice', '--role', 'viewer')
  for (const [cause, startMs] of minutes) {
    await open(tab, `volumes/shop-db?at=${startMs}`)
    const text = (await cardText(tab, cause)).replace(/^.*?(?=It was)/, '')
    assert.match(text, expected[cause])
  }
  const defects = await tab.audit('past-volume')
  await open(tab, 'disks/3')
  await clickMinute(tab, 'Latency, median', 'disk')
  assert.match(await cardText(tab, 'disk'), /requests of shop-db .* disk 3 on p3 was slow/)
  defects.push(...(await tab.audit('past-disk')))
  await open(tab, 'peers/p1')
  await tab
    .button(/^[\d.]+\sm?s at \d\d:\d\d$/)
    .first()
    .waitFor()
  await clickMinute(tab, 'Latency, p99', 'link')
  assert.match(await cardText(tab, 'link'), expected.link)
  defects.push(...(await tab.audit('past-peer')))
  assert.equal([...defects, ...tab.faults], [])
  await tab.page.close()
})

test('a customer learns the cause, but nothing about the volumes of others', async () => {
  const tab = await openConsole('bob', '--role', 'operator', '--project', 'shop')
  await open(tab, `volumes/shop-db?at=${minutes.get('neighbour')}`)
  const text = await cardText(tab, 'neighbour')
  assert.match(text, 'because other volumes kept its disks busy')
  assert.not.match(text, 'batch')
  assert.equal([...(await tab.audit('past-customer')), ...tab.faults], [])
  await tab.page.close()
})

test('the minute that a recorder has missed outlasts the peers that recorded it', async () => {
  const query = { from_ms: minutes.get('limit')!, to_ms: minutes.get('limit')! }
  const { api: third } = net.peer('p3')
  await until(
    'p3 has it',
    async () => (await third.call('trend.periods', { query })).stamps.length > 0,
  )
  await net.kill('p1')
  await net.kill('p2')
  await assertCauses('p3')
})

test.run()
