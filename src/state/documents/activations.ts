// The volume setting `activate`. Without it, a host leaves the LVM volume groups and RAID arrays in an
// attached volume alone, because they may belong to a guest (systemd/59-shoal.rules).
import type { Command } from '../../data/command.ts'
import { Collection, writeCommands, writesPerCommandMax } from '../../data/documents.ts'
import { isOnlyOpened } from '../../data/level.ts'
import type { ClusterState, VolumeRecord } from '../../data/state.ts'

/** The key is the volume's ID. */
export const activations = new Collection<{ activate?: boolean }>('volume-activation')

/** Returns whether a host may activate what a volume holds. Below level 5, every host does. */
export function mayActivate(state: ClusterState, volume: number): boolean {
  return activations.get(state, `${volume}`)?.activate === true || isOnlyOpened(state)
}

/** Gives the setting to the volumes that a host is using, so that its next boot still finds their content. */
export function keepActivations(state: ClusterState): Command[] {
  const isProbed = ({ attachments }: VolumeRecord) =>
    attachments.some(one => one.via !== 'export' && !one.no_probe && !one.boot)
  const writes = state.volumes
    .filter(one => isProbed(one) && !activations.get(state, `${one.id}`))
    .slice(0, writesPerCommandMax)
    .map(({ id }) => activations.write(state, `${id}`, { activate: true }, id))
  return writeCommands(writes)
}
