// Checks that each request and each pass of a loop acts on the cluster as it is at its commit. They are
// derived from the table of routes and from the daemon's loops. serial-outcomes.long.test.ts runs all pairs.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { routes } from '../../../src/api/contract.ts'
import type { Route } from '../../../src/api/route.ts'
import { activateMutant, type Mutant } from '../../../src/common/mutants.ts'
import { before } from '../../helpers/before.ts'
import { LoopRaces } from '../../helpers/fixtures/loop-races.ts'
import { RequestRaces } from '../../helpers/fixtures/request-races.ts'
import { type RouteRequest, routeRequests } from '../../helpers/fixtures/route-requests.ts'

const test = suite('serial outcomes')
let races: RequestRaces
let loops: LoopRaces

before(test, async () => {
  races = await RequestRaces.start()
  loops = await LoopRaces.start(races)
})
test.after.each(() => activateMutant(null))
test.after(() => races.close())

const titled = (title: string) => races.requests.find(one => one.title === title)!
const namesIn = ({ input }: RouteRequest): string[] =>
  JSON.stringify(input).match(/(?<=[:[,]")\w+(?!\w*":)/g) ?? []

test('a request can be derived for every route that does not use a device or a connection', () => {
  const local =
    /^(disk\.(add|replace)|cache\.add|(key|nbd|nvme)\.set)|^(cluster_file|transfer|qualify|backup_export)\./
  assert.equal(
    routeRequests().unknown.filter(operation => !local.test(operation)),
    [],
  )
  const invalid = races.requests.filter(one => races.outcomeOf(one) === 'internal')
  assert.equal(
    invalid.map(one => one.title),
    [],
  )
})

const returnsTask = (operation: string) =>
  /"task(_id)?":/.test(
    JSON.stringify((routes as unknown as Record<string, Route>)[operation]!.reply),
  )

test('the work that a request starts has an outcome, and the reply has its ID', async () => {
  // This work follows from the state of the disks, a volume or a schedule, whatever has caused that.
  const derivedKinds = ['rebuild', 'rebalance', 'drain', 'merge', 'mirror', 'verify']
  const [started, faults] = [new Set<string>(), [] as string[]]
  for (const request of races.effective) {
    for (const { id, kind, task, started_at } of await races.tasksOf(request)) {
      if (derivedKinds.includes(kind) && !started_at) continue
      started.add(kind)
      if (!(task ?? started_at) || !returnsTask(request.operation))
        faults.push(`${request.title}: ${id}`)
    }
  }
  assert.equal(faults, [])
  assert.ok(
    ['backup', 'flatten', 'import', 'restore'].every(kind => started.has(kind)),
    [...started].join(),
  )
})

test('a route that says that it starts something returns the ID of a task', () => {
  const starting = Object.entries(routes as unknown as Record<string, Route>)
    .filter(([, { summary }]) => /^start\b|\band start\b|as a task/i.test(summary))
    .map(([operation]) => operation)
    // Only the job of another cluster's mirror calls these, for each of its recovery points.
    .filter(operation => !operation.startsWith('replica.'))
  assert.equal(
    starting.filter(operation => !returnsTask(operation)),
    [],
  )
})

test('a request whose object is deleted or renamed before its commit does what it does after that', async () => {
  const removals = races.effective.filter(one =>
    /\.(delete|remove|rename)|^placement/.test(one.operation),
  )
  const faults: (string | null)[] = []
  for (const removal of removals) {
    const subject = namesIn(removal).find(name => name !== 'policy_set')!
    for (const held of races.effective.filter(one => namesIn(one).includes(subject)))
      faults.push(await races.race(held, removal))
  }
  assert.ok(faults.length > 100)
  assert.equal(faults.filter(Boolean), [])
})

/** Returns the requests that do not fail when their volume is replaced just before their commit. */
async function requestsOnSuccessor(): Promise<string[]> {
  let { state } = await races.run(titled('volume.rename'))
  const body = { name: 'db', size: 2 ** 30 }
  ;({ state } = await races.run({ operation: 'volume.create', title: '', input: { body } }, state))
  const changed: string[] = []
  for (const held of races.effective.filter(one => namesIn(one).includes('db'))) {
    const { outcome, hasProposed } = await races.run(held, undefined, state)
    if (hasProposed && outcome !== 'not_found') changed.push(`${held.title}: ${outcome}`)
  }
  return changed
}

test('a request changes nothing if its volume is replaced by another of the same name', async () => {
  assert.equal(await requestsOnSuccessor(), [])
  activateMutant('ReadsForgotten')
  assert.not.equal(await requestsOnSuccessor(), [])
})

const mutated: [Mutant, string, string][] = [
  ['ReadsForgotten', 'volume.delete purge', 'volume.rename'],
  ['ReadsForgotten', 'token.create project', 'project.delete'],
  ['ReadsForgotten', 'volume.create', 'project.set volumes_max'],
  ['ReadsForgotten', 'volume.scrub', 'volume.scrub'],
  ['ReferencesUnchecked', 'policy.delete', 'project.set policies'],
  ['ReferencesUnchecked', 'backup_target.remove', 'backup.schedule keep_ms'],
]
for (const [mutant, held, other] of mutated) {
  test(`${held} needs its protection from ${other}`, async () => {
    assert.is(await races.race(titled(held), titled(other)), null)
    activateMutant(mutant)
    assert.type(await races.race(titled(held), titled(other)), 'string')
  })
}

test('each loop has work in loop-work.ts, unless no request can outdate what it writes', () => {
  const unraced = [
    // These commit nothing.
    'check the tokens of running work',
    'warn iSCSI hosts of low space',
    'record the progress of the only voter',
    // These record what only their own process or its machine knows.
    'record the history',
    'record the use of tokens',
    'record the clients of the exports',
    'keep the leases of the tasks',
    'serve the exported backups',
    'check the tie-breaker',
    'watch the source ports',
    // An outcome is never changed.
    'delete old outcomes of tasks',
    // Its commands name the epochs that they expect, and the next pass corrects the others.
    'reconcile the cluster',
  ]
  assert.equal(
    loops.tasks.filter(task => !loops.effective.includes(task) && !unraced.includes(task)),
    [],
  )
})

test('a new policy is planned again if a disk is drained before its commit', async () => {
  const fault = await loops.overtakeRequest(
    titled('policy.create'),
    'count the errors of the disks',
  )
  assert.is(fault, null)
})

const overtakenLoops = [
  ['run the schedules', 'schedule.remove'],
  ['run the schedules', 'backup.unschedule'],
  ['start the changes of key and policy', 'volume.clone'],
] as const
for (const [task, other] of overtakenLoops) {
  test(`"${task}" needs its protection from ${other}`, async () => {
    assert.is(await loops.overtakePass(task, titled(other)), null)
    activateMutant('ReadsForgotten')
    assert.type(await loops.overtakePass(task, titled(other)), 'string')
  })
}

test.run()
