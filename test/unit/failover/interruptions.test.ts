// Tests what a peer does about a service whose permission it keeps renewing too late, or whose start hangs.
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import { createLog } from '../../../src/common/log.ts'
import type { ClusterState, VolumeRecord } from '../../../src/data/state.ts'
import type { ServiceContext } from '../../../src/services/failover/servers/server.ts'
import {
  type RunState,
  WorkloadServer,
  type WorkloadServerInit,
} from '../../../src/services/failover/workloads/workload-server.ts'
import { makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'

const holdMs = 10_000

/** Returns a step of peer 1, which runs a unit. Peer 2 reports `phase`. */
function serve(phase: string) {
  const spec = {
    type: 'workload',
    kind: 'unit',
    name: 'db',
    target: 'db.service',
    volumes: [{ id: 1 }],
  }
  const service = {
    ...{ identity: 'db', volume: 1, owner: 1, epoch: 1, holder: { peer: 1, hold_ms: holdMs } },
    settings: { candidates: [{ peer: 1 }, { peer: 2 }], protocol: spec },
    reports: [{ peer: 2, epoch: 1, phase }],
    failures: [],
  }
  const attachments = [{ peer: 1, generation: 1 }] as VolumeRecord['attachments']
  const state: ClusterState = {
    ...threePeers(),
    volumes: [{ ...makeVolume(1, 'db'), attachments }],
    documents: [{ key: 'workload/1', version: 1, volume: null, body: JSON.stringify(service) }],
  }
  let nowMs = 1
  const host = { state: 'running', extend: async () => {}, observe: () => ({ state: 'healthy' }) }
  const machine = { host, clock: { monotonicMs: () => nowMs }, log: createLog('error') }
  const init = { ...machine, identity: 'db', spec, selfId: () => 1, holdMs }
  const server = new WorkloadServer(init as unknown as WorkloadServerInit)
  return async (afterMs: number, runState: RunState): Promise<string> => {
    nowMs += afterMs
    host.state = runState
    await server.renew(state, nowMs + holdMs)
    const exposed = server.expose({ state, service } as unknown as ServiceContext)
    return exposed.then(
      () => 'kept',
      error => error.message,
    )
  }
}

async function afterInterruptions(phase: string): Promise<string[]> {
  const step = serve(phase)
  const results: string[] = []
  while (results.length < 3) {
    await step(1_000, 'running')
    results.push(await step(2 * holdMs, 'paused'))
  }
  return results
}

test('the third interruption moves the service, if a standby can take it', async () => {
  assert.match((await afterInterruptions('standby')).join(), /^kept,kept,.*too slow/)
  assert.equal(await afterInterruptions('failed'), ['kept', 'kept', 'kept'])
})

test('a start that never returns fails in the end', async () => {
  const step = serve('standby')
  let result = 'kept'
  for (let count = 0; count < 1_000 && result === 'kept'; count++)
    result = await step(4_000, 'starting')
  assert.is(result, 'db.service has not finished its start')
})

test.run()
