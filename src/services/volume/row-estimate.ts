// Estimates how much more space a volume's data takes under an erasure code because it is sparse.
// The checks of a change of policy and of a flatten use it.
import type { ClusterPort } from '../../data/cluster-port.ts'
import {
  type ClusterState,
  dataShards,
  type PolicyRecord,
  policyById,
  type VolumeRecord,
  width,
} from '../../data/state.ts'

/**
 * Returns the factor by which a copy under `target` exceeds the same data in whole rows: from 1 to
 * (1+m)·k/(k+m). Returns null if the volume is empty or no disk has replied. The used space of an
 * erasure-coded volume already includes its own sparse rows, so its factor is 1.
 */
export async function sparseFactor(
  cluster: ClusterPort,
  state: ClusterState,
  volume: VolumeRecord,
  target: PolicyRecord,
): Promise<number | null> {
  const k = dataShards(target)
  if (k === 1 || dataShards(policyById(state, volume.policy)) > 1) return 1
  const params = { volume: volume.id, policy: target.id }
  const { blocks, rows } = await cluster.data.request('volume.rows', params)
  if (blocks === 0) return null
  const parity = width(target) - k
  return ((blocks + parity * rows) * k) / (blocks * width(target))
}
