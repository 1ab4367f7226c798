// The commands that change the cluster state, and their outcomes
// (native/crates/state/src/command.rs). The types are generated from Rust; this module re-exports
// them and adds constructors for the commands that have many optional fields.
import type { Applied, Command, PgResult } from './generated/command.ts'

export type * from './generated/command.ts'

/** The command whose `type` is `T`. */
export type CommandOf<T extends Command['type']> = Extract<Command, { type: T }>

/** A command that names the version which it expects, so that the cluster rejects it on any other. */
export type ExpectingCommand =
  | Extract<Command, { expected: unknown } | { items: { expected: unknown }[] }>
  | (CommandOf<'change_mirror'> & { change: { revision: number } })

/** The fields of an entry in the event log. */
export type NewEvent = Omit<CommandOf<'record_event'>, 'type'>

/** The fields of `update_peer`. Null leaves a field unchanged. */
export type PeerChange = Omit<CommandOf<'update_peer'>, 'type' | 'peer'>

/** The fields of `set_disk`. Null leaves a field unchanged. */
export type DiskChange = Omit<CommandOf<'set_disk'>, 'type' | 'disk'>

const unchangedPeer: PeerChange = {
  name: null,
  addresses: null,
  domains: null,
  state: null,
  maintenance_until_ms: null,
}

const unchangedDisk: DiskChange = {
  state: null,
  weight: null,
  size_bytes: null,
  reserve_bytes: null,
  path: null,
  peer: null,
}

/** Returns a command that changes only the given fields of a peer. */
export function updatePeer(peer: number, change: Partial<PeerChange>): Command {
  return { type: 'update_peer', peer, ...unchangedPeer, ...change }
}

/** Returns a command that changes only the given fields of a disk. */
export function setDisk(disk: number, change: Partial<DiskChange>): Command {
  return { type: 'set_disk', disk, ...unchangedDisk, ...change }
}

/** Returns the result for each PG that a command affected; none if it does not concern PGs. */
export function pgResults(applied: Applied): PgResult[] {
  return applied.type === 'pgs' ? applied.results : []
}
