// The documents in which each peer lists the processes that it refuses, because the export that they had
// opened has ended (docs/internals/clients.md), the machines that would not survive its restart, and
// the clients whose requests wait. They let every peer report those.
import { Collection } from '../../data/documents.ts'
import type { Hold } from '../../data/protocol.ts'

/** A process that uses a volume through a Unix socket of its peer. */
export interface ClientProcess {
  /** The ID of the volume. */
  volume: number
  kind: 'nbd' | 'vhost-user'
  pid: number
  /** The name of its program, with that of its virtual machine if it has one. */
  name: string
  /** Whether the process has been fenced, so that its connections are refused. */
  fenced: boolean
}

/** A volume on one peer whose clients have waited long for an answer. */
export interface HeldVolume {
  /** The ID of the volume. */
  volume: number
  hold: Hold
}

/** The clients of one peer that the status reports. */
export interface FlaggedClients {
  fenced: ClientProcess[]
  waiting: ClientProcess[]
  held: HeldVolume[]
}

/** The fenced processes that keep trying, by the ID of their peer. */
export const fencedClients = new Collection<ClientProcess[]>('fenced-clients')

/** The virtual machines that were started without reconnection, by the ID of their peer. */
export const fragileClients = new Collection<ClientProcess[]>('fragile-clients')

/** The virtual machines whose writes are held until the pool has space, by the ID of their peer. */
export const waitingClients = new Collection<ClientProcess[]>('waiting-clients')

/** The volumes whose requests are held, by the ID of their peer. */
export const heldRequests = new Collection<HeldVolume[]>('held-requests')

/**
 * The hosts that may still run a client which has lost the right to write over NBD with TLS, by the ID of
 * the volume. The data process of the export adds them.
 */
export const barredHosts = new Collection<string[]>('nbd-barred')
