// Carries the labels of a mirror's volumes to the other side with each point, so that the schedules which
// select by label also protect them after a failover (docs/internals/mirrors.md).
import { isDeepStrictEqual } from 'node:util'
import { isLabelValue, type LabelChanges, type Labels, labelsMax } from '../../../common/labels.ts'
import { isName } from '../../../common/names.ts'
import { Collection } from '../../../data/documents.ts'
import type { ClusterState, MirrorRecord } from '../../../data/state.ts'
import type { Write } from '../../../data/transaction.ts'
import { volumeById } from '../../../state/sites.ts'

/** The labels that the last point has carried, in either direction. The key is the ID of the volume. */
const carried = new Collection<Labels>('mirrored-labels')

/** Returns the labels that a point carries for each volume of a mirror. */
export function labelsToSend(state: ClusterState, mirror: MirrorRecord): Labels[] {
  return mirror.volumes.map(id => transferable(volumeById(state, id).labels))
}

/** Returns the writes that record the labels which a point has carried. */
export function recordCarried(state: ClusterState, mirror: MirrorRecord, all: Labels[]): Write[] {
  return mirror.volumes.flatMap((id, index) => {
    const labels = transferable(all[index] ?? {})
    if (isDeepStrictEqual(labels, carried.get(state, `${id}`) ?? {})) return []
    return carried.write(state, `${id}`, labels, id)
  })
}

/** Returns the writes that give a secondary the sender's labels. Those that its operator has set stay. */
export function acceptLabels(state: ClusterState, mirror: MirrorRecord, all: Labels[]): Write[] {
  const updates = mirror.volumes.flatMap((id, index): Write[] => {
    const last = carried.get(state, `${id}`) ?? {}
    const changes = changesOf(volumeById(state, id).labels, last, transferable(all[index] ?? {}))
    if (Object.keys(changes).length === 0) return []
    return [{ type: 'set_labels', volume: id, snapshot: null, changes }]
  })
  return [...updates, ...recordCarried(state, mirror, all)]
}

/** A label follows the sender while it still has the value of the `last` point, and while there is room. */
function changesOf(own: Labels, last: Labels, sent: Labels): LabelChanges {
  const get = (labels: Labels, key: string) => (Object.hasOwn(labels, key) ? labels[key]! : null)
  const keys = Object.keys({ ...last, ...sent }).filter(
    key => get(own, key) === get(last, key) && get(own, key) !== get(sent, key),
  )
  const added = keys.filter(key => get(own, key) === null)
  const surplus = added.slice(labelsMax - Object.keys(own).length)
  const fitting = keys.filter(key => !surplus.includes(key))
  return Object.fromEntries(fitting.map(key => [key, get(sent, key)]))
}

/**
 * Keys with a dot belong to Shoal and its drivers, which find volumes by them. The other cluster is not
 * trusted to set those, nor to send valid labels.
 */
function transferable(labels: Labels): Labels {
  const entries = Object.entries(labels).filter(
    ([key, value]) => isName(key) && !key.includes('.') && isLabelValue(value),
  )
  return Object.fromEntries(entries.slice(0, labelsMax))
}
