// Tests what a peer does about a service whose permission it keeps renewing too late, or whose start hangs
// or has to wait.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import { systemClock } from '../../../src/common/clock.ts'
import { createLog } from '../../../src/common/log.ts'
import type { ClusterState, VolumeRecord } from '../../../src/data/state.ts'
import type { ServiceContext } from '../../../src/services/failover/servers/server.ts'
import { PackageLocks } from '../../../src/services/failover/workloads/packages.ts'
import {
  type RunState,
  WorkloadServer,
  type WorkloadServerInit,
} from '../../../src/services/failover/workloads/workload-server.ts'
import { makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'

const holdMs = 10_000

/** Returns a service whose owner is peer 1, with its cluster. Peer 2 reports `phase`. */
function assigned(phase: string) {
  const spec = {
    type: 'workload',
    kind: 'unit',
    name: 'db',
    target: 'db.service',
    volumes: [{ id: 1 }],
  }
  const service = {
    ...{ identity: 'db', volume: 1, owner: 1, epoch: 1, holder: { peer: 1, hold_ms: holdMs } },
    settings: { candidates: [{ peer: 1 }, { peer: 2 }], is_enabled: true, protocol: spec },
    reports: [{ peer: 2, epoch: 1, phase, error: null }],
    failures: [],
  }
  const attachments = [{ peer: 1, generation: 1 }] as VolumeRecord['attachments']
  const state: ClusterState = {
    ...threePeers(),
    volumes: [{ ...makeVolume(1, 'db'), attachments }],
    documents: [{ key: 'workload/1', version: 1, volume: null, body: JSON.stringify(service) }],
  }
  return { spec, service, state }
}

/** Returns a step of peer 1, which runs a unit. Peer 2 reports `phase`. */
function serve(phase: string) {
  const { spec, service, state } = assigned(phase)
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

test('a takeover waits for a package manager only if no other standby is free', async () => {
  const root = mkdtempSync(join(tmpdir(), 'shoal-packages-'))
  mkdirSync(join(root, 'var/lib/dpkg'), { recursive: true })
  const lock = join(root, 'var/lib/dpkg/lock-frontend')
  const apt = spawn('flock', ['--no-fork', lock, 'sh', '-c', 'echo; read _'])
  const locks = new PackageLocks(systemClock, root)
  const outcome = ({ spec, service, state }: ReturnType<typeof assigned>) => {
    const host = { attach: async () => {}, setUp: () => locks.withoutScripts(async () => {}) }
    const cluster = { catchUp: async () => {}, state: async () => state }
    const init = {
      host,
      cluster,
      clock: systemClock,
      identity: 'db',
      spec,
      selfId: () => 1,
      holdMs,
    }
    return new WorkloadServer(init as unknown as WorkloadServerInit)
      .prepare({ state, service } as unknown as ServiceContext, new AbortController().signal)
      .catch(error => error.code)
  }
  try {
    await once(apt.stdout, 'data')
    const drained = assigned('standby')
    drained.state.peers[1]!.state = 'draining'
    assert.is(await outcome(assigned('standby')), 'refused')
    assert.equal([await outcome(assigned('failed')), await outcome(drained)], ['busy', 'busy'])
  } finally {
    apt.stdin.end()
    rmSync(root, { recursive: true })
  }
})

test.run()
