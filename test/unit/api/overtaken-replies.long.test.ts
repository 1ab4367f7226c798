// Checks, for every route, that a change which has been committed is also answered as a success, although
// another request takes the name of its object away before the reply.
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import { toShoalError } from '../../../src/common/errors.ts'
import type { Command } from '../../../src/data/command.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { shrinkVolume } from '../../../src/services/volume/shrink.ts'
import { findVolume } from '../../../src/state/lookups.ts'
import { type ApiFixture, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { copyState } from '../../helpers/fixtures/apply-command.ts'
import { populate, routeCluster, routeRequests } from '../../helpers/fixtures/route-requests.ts'
import { PretendError } from '../../helpers/pretend-data.ts'

const waitMsMax = 1_000

function withOtherNames(state: ClusterState): ClusterState {
  const copy = structuredClone(state)
  for (const one of [...copy.volumes, ...copy.policies, ...copy.peers, ...copy.sites.mirrors])
    one.name = `other-${one.name}`
  return { ...copy, index: copy.index + 1, tag: `${copy.tag}+` }
}

/**
 * Runs a request on a copy of `start`, and renames the objects after its commit number `renameAfter`.
 * Returns the number of its commits, and its error.
 */
async function run(
  { cluster, data }: ApiFixture,
  start: ClusterState,
  request: () => Promise<unknown>,
  renameAfter?: number,
): Promise<{ commits: number; error: string | null }> {
  data.state = copyState(start)
  cluster.forget()
  let commits = 0
  let committed = data.state
  const deadlineMs = performance.now() + waitMsMax
  data.overrides.set('state.get', ({ at }) => {
    if (performance.now() < deadlineMs) return at === undefined ? data.state! : committed
    throw new PretendError('unavailable', 'the request waits for other peers')
  })
  data.overrides.set('propose', params => {
    const command = params.command as Command
    if (command.type === 'record_requests')
      return { outcome: { applied: { type: 'done' } }, index: 0 }
    const outcome = data.apply(command)
    committed = data.state!
    if ('applied' in outcome && ++commits === renameAfter) data.state = withOtherNames(committed)
    return { outcome, index: committed.index }
  })
  const error = await request().then(
    () => null,
    thrown => toShoalError(thrown).message,
  )
  return { commits, error }
}

test('a change succeeds although its object loses its name right after the commit', async () => {
  const fixture = await startApi(data => Object.assign(data, { state: routeCluster(), selfId: 1 }))
  await populate(fixture)
  const { api, cluster, data, services } = fixture
  const start = data.state!
  // No head runs here that could look for data.
  const { generation } = findVolume(start, 'plain')
  const transfers = { findData: async () => ({ offset: null, start: Buffer.alloc(0), generation }) }
  services.shrink = request => shrinkVolume({ cluster, transfers }, request)
  const shrink = { params: { name: 'plain' }, body: { size: 4096 } }
  const requests = [
    ...routeRequests().requests,
    { operation: 'volume.shrink', title: 'a shrink of an empty volume', input: shrink },
  ]
  const faults: string[] = []
  const checked: string[] = []
  for (const { operation, title, input } of requests) {
    const request = () => api.call(operation as never, input as never)
    const alone = await run(fixture, start, request)
    if (alone.commits === 0 || alone.error !== null) continue
    const { error } = await run(fixture, start, request, alone.commits)
    if (error !== null) faults.push(`${title}: ${error}`)
    checked.push(operation)
  }
  data.overrides.clear()
  await fixture.close()
  assert.equal(faults, [])
  assert.ok(checked.length > 50 && checked.includes('volume.shrink'), checked.join())
})

test.run()
