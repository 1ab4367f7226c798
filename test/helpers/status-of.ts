// What `status` says of three peers with a volume, after a change of their cluster state.
import {
  clusterStatus,
  type StatusInput,
  type StatusView,
} from '../../src/cluster/health/status.ts'
import type { ClusterState } from '../../src/data/state.ts'
import { makeDataStatus, makeVolume, threePeers } from './cluster-fixture.ts'

export function statusOf(
  change: (state: ClusterState) => void,
  more: Partial<StatusInput> = {},
): StatusView {
  const state = threePeers()
  state.volumes.push(makeVolume(1, 'db'))
  change(state)
  const data = makeDataStatus()
  const usedBytes = new Map([
    [1, 100],
    [99, 1],
  ])
  return clusterStatus({
    ...{ state, usedBytes, tasks: [], scrubs: [], movement: [], data },
    presenceOf: () => undefined,
    writeUs: new Map(),
    fullness: new Map(),
    storeStates: new Map(),
    backoffs: [],
    self: null,
    ...more,
  })
}
