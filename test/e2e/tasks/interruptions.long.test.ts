// Interrupts every kind of task after each of its commits, by a crash of its peer. No client follows a task
// here, and the first crash comes before the reply that starts it. Each task must finish, or be undone.

import { existsSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { apiOf } from '../../helpers/cluster/api.ts'
import { Site } from '../../helpers/cluster/site.ts'
import { outcomeOf, type Scenario, scenarios } from '../../helpers/scenarios/tasks.ts'
import { until } from '../../helpers/until.ts'

const test = suite('interrupted tasks')
const site = new Site()
const seen = new Set<string>()
let runs = 0

before(test, async () => {
  const preload = new URL('../../helpers/faults/task-crash-preload.ts', import.meta.url)
  process.env.NODE_OPTIONS = `--import=${preload}`
  await site.up()
  // A drain takes time for each PG, and the volumes here are tiny.
  const params = { id: 'rebalance' }
  await site.api.call('task.set', {
    params,
    body: { per_disk: 128, per_peer: 128, total: 128 } as never,
  })
})
test.after(() => site.down())

/** Returns the ID of the task that has begun since the last call. */
async function newTask(): Promise<string> {
  let id: string | undefined
  await until('the task', async () => {
    const all = await site.api.call('task.list', { query: { recorded: true } })
    id = all.map(one => one.id).find(one => !seen.has(one))
    return id !== undefined
  })
  seen.add(id!)
  return id!
}

async function restart(): Promise<void> {
  await until('the crash', async () => !existsSync(`/proc/${site.peer('p2').pid}/fd/0`))
  await site.act('start', 'p2')
}

/** Runs a task, and crashes p2 after `commits` of it. Returns false if the task has had fewer. */
async function crashAfter(scenario: Scenario, commits: number, isWhole: boolean): Promise<boolean> {
  const { start, check } = await scenario(site, `run${++runs}-x`)
  const order = join(site.peer('p2').dir, 'crash-after')
  writeFileSync(order, `${commits} ${isWhole ? 'all' : 'control'}`)
  await start(apiOf(site.peer('p2').server)).catch(thrown => {
    if (existsSync(order)) throw thrown
  })
  const params = { id: await newTask() }
  const show = () => site.api.call('task.show', { params })
  await until('a crash or the end', async () => !existsSync(order) || !!(await show()).ended_at)
  const hasCrashed = !existsSync(order)
  rmSync(order, { force: true })
  // The other peers must get as far as they can without the lost one.
  const hasStopped = async () => ['blocked', 'done', 'failed'].includes((await show()).state)
  if (hasCrashed && isWhole) await until('the takeover', hasStopped)
  if (hasCrashed) await restart()
  await check(await outcomeOf(site.api, params.id))
  await site.waitFor('all replicas', ({ reasons }) =>
    reasons.every(one => !/degraded|peer_|disk_/.test(one.code)),
  )
  return hasCrashed
}

for (const [title, scenario] of Object.entries(scenarios)) {
  if (!title.match(process.env.SHOAL_TASK ?? '')) continue
  for (const isWhole of [false, true]) {
    test(`${title} survives the crash of its ${isWhole ? 'peer' : 'control process'}`, async () => {
      let commits = 1
      while (await crashAfter(scenario, commits, isWhole)) commits++
      assert.ok(commits > 1)
    })
  }
}

test.run()
