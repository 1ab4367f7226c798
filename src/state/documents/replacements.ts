// The documents of the peers that `shoal peer replace` is replacing. The leader works them off, and deletes
// each when the record of its old peer is gone.
import { Collection } from '../../data/documents.ts'

/** A replacement in progress. The peers are given by their IDs. */
export interface Replacement {
  old: number
  successor: number
  /** The number of replicas that the old peer held at the start. */
  replicas: number
}

/** The replacements by the ID of the old peer. */
export const replacements = new Collection<Replacement>('peer-replacement')

/** Returns the ID of the task that replaces the peer `name`. */
export function replacementTaskId(name: string): string {
  return `replace-${name}`
}
