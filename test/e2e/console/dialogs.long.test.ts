// Opens the dialog of every action of the console against real clusters, at the size of a phone. Each is
// submitted as it opens, and with each field changed. SHOAL_DIALOGS=PATTERN selects actions by their IDs.
// It needs root.
import type { Browser } from 'playwright-core'
import { suite } from 'uvu'
import type { ActionId } from '../../../src/clients/web/data/action-ids.ts'
import { before } from '../../helpers/before.ts'
import { launchBrowser } from '../../helpers/clients/console-tab.ts'
import { installRclone } from '../../helpers/object-stores/rclone.ts'
import { isolate } from '../../helpers/shares/share-host.ts'
import type { DialogCase } from './dialogs/case.ts'
import { clusterCases, hardwareCases } from './dialogs/cluster.ts'
import { protectionCases, scheduleVariants } from './dialogs/protection.ts'
import { serviceCases } from './dialogs/services.ts'
import { Stage } from './dialogs/stage.ts'
import { DialogTrial } from './dialogs/trial.ts'
import { volumeCases } from './dialogs/volumes.ts'

// The namespaces have no way to the registry.
installRclone()
isolate()

/** The type check fails while an action has no case. */
const cases: Record<ActionId, DialogCase> = {
  ...volumeCases,
  ...protectionCases,
  ...clusterCases,
  ...serviceCases,
  ...hardwareCases,
}

/** The cases that only differ in who submits the form, or in the object. */
const variants: [id: ActionId, title: string, DialogCase][] = [
  ['volume.configure', 'by a customer', { ...cases['volume.configure'], role: 'customer' }],
  ['schedule.add', 'by a customer', { ...cases['schedule.add'], role: 'customer' }],
  ['export.delete', 'by an operator', { ...cases['export.delete'], role: 'operator' }],
]
for (const [name, one] of Object.entries(scheduleVariants))
  variants.push(['schedule.edit', `of ${name}`, one])

/** The actions that need several peers. The others cost half as much on one. */
const needsPeers = /^(export|policy|portal|service|peer|disk)\./
const selection = new RegExp(process.env.SHOAL_DIALOGS ?? '')
const all = [...variants, ...Object.entries(cases).map(([id, one]) => [id, '', one] as const)]

type Entry = (typeof all)[number]

/** The cases of one lane run in their order, in one tab. Those of different lanes share no object. */
function laneOf([id, , { on }]: Entry): string {
  if (needsPeers.test(id)) return 'pool'
  if (on === 'host') return 'host'
  if (/^(backup|schedule|task)/.test(id)) return 'backups'
  if (/^(mirror|remote)/.test(id)) return 'mirrors'
  return /^(project|token|alert)/.test(id) ? 'access' : 'volumes'
}

/** Runs the lanes, prints the progress, and returns the error of each case that has failed. */
async function runLanes(stage: Stage, browser: Browser, entries: Entry[]) {
  const errors = new Map<Entry, Error>()
  const run = async (lane: Entry[]) => {
    const trial = new DialogTrial(stage, browser)
    for (const entry of lane) {
      const [id, title, one] = entry
      await trial.run(id, one).catch(thrown => errors.set(entry, thrown))
      console.log(`${id} ${title}`.trim(), errors.get(entry)?.message ?? 'ok')
    }
    await trial.close()
  }
  const { host = [], ...others } = Object.groupBy(entries, laneOf)
  await Promise.all(Object.values(others).map(lane => run(lane!)))
  // Shares add and remove addresses of this host, and Chromium then aborts the new requests of all tabs.
  await run(host)
  return errors
}

for (const peers of [1, 3] as const) {
  const own = all.filter(
    ([id, title]) => needsPeers.test(id) === peers > 1 && selection.test(`${id} ${title}`),
  )
  if (own.length === 0) continue
  const test = suite(`the dialogs of the console, on ${peers === 1 ? 'one peer' : 'three peers'}`)
  const stage = new Stage()
  let browser: Browser
  let errors: Map<Entry, Error>
  before(test, async () => {
    await stage.up(peers)
    browser = await launchBrowser()
    errors = await runLanes(stage, browser, own)
  })
  test.after(async () => {
    await browser?.close()
    await stage.down()
  })
  for (const entry of own) {
    const [id, title] = entry
    test(`${id} ${title}`, () => {
      if (errors.has(entry)) throw errors.get(entry)
    })
  }
  test.run()
}
