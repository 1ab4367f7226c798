// Lists the processes that use this peer's exports, and publishes the fenced, fragile and waiting ones
// for the other peers. The data process decides which are fenced (docs/internals/clients.md).
import { readFile } from 'node:fs/promises'
import { basename } from 'node:path'
import { isDeepStrictEqual } from 'node:util'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { Collection } from '../../data/documents.ts'
import type { LocalClient } from '../../data/protocol.ts'
import {
  type ClientProcess,
  type FlaggedClients,
  fencedClients,
  fragileClients,
  type HeldVolume,
  heldRequests,
  waitingClients,
} from '../../state/documents/flagged-clients.ts'
import { tlsExports } from '../../state/exports/tls-exports.ts'
import { isRestricted } from '../../state/grants.ts'

/** The most clients that a peer lists in its document, which keeps that document small. */
const publishedMax = 100
const nameLengthMax = 100

/** The clients of this peer's exports. */
export class LocalClients {
  readonly #cluster: ClusterPort

  constructor(cluster: ClusterPort) {
    this.#cluster = cluster
  }

  /** Returns the connected processes, and the fenced ones that keep trying. */
  async list(): Promise<ClientProcess[]> {
    return describe(await this.#cluster.data.request('client.list', {}))
  }

  /** Returns only the fenced ones, those that wait for space, and the volumes whose requests are held. */
  async flagged(): Promise<FlaggedClients> {
    const all = await this.#cluster.data.request('client.list', {})
    const those = (flag: 'is_fenced' | 'waits_for_space') =>
      describe(all.filter(one => one[flag]).slice(0, publishedMax))
    return {
      fenced: await those('is_fenced'),
      waiting: await those('waits_for_space'),
      held: await this.#held(),
    }
  }

  async #held(): Promise<HeldVolume[]> {
    const served = await this.#cluster.data.request('device.list', {})
    // A volume that has both a device and an export is listed twice.
    const holds = new Map(served.flatMap(one => (one.held ? [[one.volume_id, one.held]] : [])))
    const all = [...holds].map(([volume, hold]) => ({ volume, hold }))
    return all.sort((a, b) => a.volume - b.volume).slice(0, publishedMax)
  }

  /** Updates the documents of the peer `self`. A restricted client may write none. */
  async publish(self: number): Promise<void> {
    // The request also has the data process forget the clients that have exited.
    const [all, state] = await Promise.all([this.list(), this.#cluster.state()])
    if (isRestricted(state, self)) return
    const lines = await Promise.all(all.map(one => commandLineOf(one.pid)))
    const { fenced, waiting, held } = await this.flagged()
    const update = async <T>(collection: Collection<T[]>, entries: T[]): Promise<void> => {
      const listed = entries.slice(0, publishedMax)
      if (isDeepStrictEqual(listed, collection.get(state, `${self}`) ?? [])) return
      await this.#cluster.change(
        collection.edit(`${self}`, () => (listed.length > 0 ? listed : undefined)),
      )
    }
    const fragile = all.filter((one, at) => !one.fenced && lacksReconnection(lines[at]!))
    await update(fencedClients, fenced)
    await update(waitingClients, waiting)
    await update(fragileClients, fragile)
    await update(heldRequests, held)
  }

  /** Describes the clients of the peer `self` of which it is not known whether they wait for its restart. */
  async unverified(self: number): Promise<string[]> {
    const [all, state] = await Promise.all([this.list(), this.#cluster.state()])
    const nameOf = (id: number) =>
      [...state.volumes, ...state.readers].find(one => one.id === id)?.name ?? `volume ${id}`
    const local = all.map(async ({ pid, name, volume, fenced }) => {
      const line = await commandLineOf(pid)
      const isKnown = fenced || lacksReconnection(line) || hasReconnection(line, nameOf(volume))
      return isKnown ? [] : [`process ${pid} (${name}) uses ${nameOf(volume)}`]
    })
    const exports = tlsExports(state).filter(one => one.peer === self)
    const remote = exports.map(async ({ volume }) => {
      const { gateways } = await this.#cluster.data.request('iscsi.status', { volume })
      return (gateways.find(one => one.peer === self)?.sessions ?? []).map(session => {
        const host = state.iscsi.hosts.find(one => one.initiators.includes(session.initiator))
        return `host ${host?.name ?? session.source} uses ${nameOf(volume)} over the network`
      })
    })
    return [...new Set((await Promise.all([...local, ...remote])).flat())]
  }
}

/**
 * Returns whether a command line is that of a QEMU machine with a disk on a peer's socket that does not
 * wait for a restart. No protocol reveals that, so other programs and hot-plugged disks are not judged.
 */
export function lacksReconnection(commandLine: string): boolean {
  const isMachine = /^(qemu-system-|qemu-kvm|kvm$)/.test(basename(commandLine.split('\0')[0]!))
  return isMachine && !disksOf(commandLine).every(reconnects)
}

/** Returns whether a command line of any of QEMU's programs has a disk on `volume` that waits for a restart. */
export function hasReconnection(commandLine: string, volume: string): boolean {
  const namesVolume = (disk: string) =>
    disk.split(/[^\w.@-]/).some(word => word === volume || word === `${volume}.sock`)
  return disksOf(commandLine).some(disk => namesVolume(disk) && reconnects(disk))
}

function disksOf(commandLine: string): string[] {
  const words = commandLine.split('\0').slice(1)
  return words.filter(word => /\/run\/(nbd\.sock|nbd\.d\/|vhost\.d\/)/.test(word))
}

function reconnects(disk: string): boolean {
  return /reconnect(-delay|-ms)?"?[=:] *[1-9]/.test(disk)
}

function commandLineOf(pid: number): Promise<string> {
  return readFile(`/proc/${pid}/cmdline`, 'utf8').catch(() => '')
}

function describe(clients: LocalClient[]): Promise<ClientProcess[]> {
  return Promise.all(
    clients.map(async ({ volume_id, kind, pid, is_fenced }) => ({
      volume: volume_id,
      kind: kind === 'nbd' ? kind : ('vhost-user' as const),
      pid,
      name: processName(await commandLineOf(pid)),
      fenced: is_fenced,
    })),
  )
}

/**
 * Returns the program of a command line whose words end with NUL, and the value of QEMU's option `-name`.
 * Other arguments may be secret. The process chooses the text, so only harmless characters are kept.
 */
export function processName(commandLine: string): string {
  const words = commandLine.split('\0')
  const program = basename(words[0]!.split(' ')[0]!) || 'unknown'
  const at = words.indexOf('-name')
  const machine = at > 0 && words[at + 1]?.split(',')[0]?.replace(/^guest=/, '')
  const name = machine ? `${program} for ${machine}` : program
  return name.replace(/[^\w .+@:-]/g, '?').slice(0, nameLengthMax)
}
