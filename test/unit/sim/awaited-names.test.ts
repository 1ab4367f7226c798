// Tests that each request for several restores holds their names from its first commit.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Command } from '../../../src/data/command.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { refuseAwaitedNames } from '../../../src/state/awaited-names.ts'
import { taskRecords } from '../../../src/state/documents/tasks.ts'
import { simulate } from '../../sim/site.ts'
import { simulatedScenarios } from '../../sim/task-scenarios.ts'

const test = suite('names of restores that have yet to start')

function admit(state: ClusterState, name: string): Promise<string> {
  const creation = { type: 'create_volume', name } as Command
  return refuseAwaitedNames([creation], async () => state).then(() => 'admitted', String)
}

for (const title of [
  'restore of a group',
  'restore_all of a target',
  'rebuild_cluster from a target',
]) {
  test(`no empty volume takes a name of the ${title}`, () =>
    simulate(async site => {
      const { cluster, world } = site
      const { start } = await simulatedScenarios[title]!(site)
      await world.settle()
      let first: ClusterState | undefined
      cluster.observers.push(({ after }) => {
        if (taskRecords.all(after).size > 0) first ??= after
      })
      await start()
      await world.pass(600_000)
      const restored = cluster.state.volumes.slice(first!.volumes.length)
      assert.ok(restored.length > 0)
      for (const { name } of restored) assert.match(await admit(first!, name), 'has yet to restore')
      assert.is(await admit(first!, 'other'), 'admitted')
      assert.not(cluster.state.documents.some(one => one.key.startsWith('awaited-volumes/')))
    }))
}

test.run()
