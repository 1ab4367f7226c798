// Presents the overwriting of a volume's old blocks as the last step of its encryption.
import { downDisks } from '../../../data/presence.ts'
import { type ClusterState, isActive, type VolumeRecord } from '../../../data/state.ts'
import { pendingConversionOf } from '../../../state/documents/pending-conversions.ts'
import { wipeOf, wipingVolumes } from '../../../state/documents/wipes.ts'
import type { TaskView } from './task-view.ts'

/** Returns the volumes whose task `convert-NAME` is a wipe. */
export function volumesWithWipeTask(state: ClusterState): VolumeRecord[] {
  return wipingVolumes(state).filter(one => isActive(one) && !pendingConversionOf(state, one))
}

/** Returns the task of each wipe. It has the ID that the task of the volume's rewrite had. */
export function wipeTasks(state: ClusterState): TaskView[] {
  return volumesWithWipeTask(state).map(volume => {
    const { disks = {} } = wipeOf(state, volume)!
    const left = state.disks.map(disk => disk.id).filter(id => disks[id]?.percent !== 100)
    const down = left.find(id => downDisks(state).has(id))
    const full = left.find(id => disks[id]?.lacks_space)
    let stall: string | null = null
    if (full !== undefined) stall = `disk ${full} is full; free some space: shoal df`
    if (down !== undefined) stall = `disk ${down} is down; bring it back, or remove it`
    const note = stall ? `; stalled because ${stall}` : ''
    return {
      id: `convert-${volume.name}`,
      kind: 'convert',
      state: stall ? 'blocked' : 'running',
      done: Math.min(99, ...left.map(id => disks[id]?.percent ?? 0)),
      total: 100,
      unit: 'percent',
      message: `${volume.name}: overwriting its old blocks on the disks${note}`,
      rate: null,
      eta_seconds: null,
      members_left: null,
    }
  })
}
