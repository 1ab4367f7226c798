// What the two clusters must contain. The steps change it together with the clusters, and checks.ts
// compares the two. It does no I/O.
import type { ClockedSite } from './clocked-site.ts'

/** The volumes whose names begin with this belong to the limited token. */
export const tenantPrefix = 't-'
/** There are few names, so that they are reused often. */
const names = ['v1', 'v2', 'v3', 'v4', 'v5', 't-1', 't-2', 't-3']
const volumesPerSiteMax = 5

/** `socket` is the common NBD socket of a peer. */
export type ExportKind = 'socket' | 'tls' | 'iscsi' | 'nvme' | 'nfs' | 'smb'

/** The export of a volume. NVMe exports and shares need ublk, and so are never enabled. */
export interface Export {
  kind: ExportKind
  /** The peer that serves it, or one of its gateways. */
  peer: string
  /** The address that the cluster has printed. */
  uri: string
  isEnabled: boolean
}

/** A snapshot that the operator has taken. Those of mirrors and backups are not modelled. */
export interface Snapshot {
  content: Buffer
  isLocked: boolean
}

/** A volume of one cluster. */
export interface Volume {
  site: ClockedSite
  id: number
  name: string
  /** For a secondary, the content of the last complete point. */
  content: Buffer
  /** By the part of the name after the `@`. */
  snapshots: Map<string, Snapshot>
  isEncrypted: boolean
  isProtected: boolean
  /** Whether one of its exports has been deleted by force, or while it was disabled. */
  hasOldClients: boolean
  /** Whether a clone was ever made of it, and so may still depend on one of its layers. */
  wasCloned: boolean
  export: Export | null
  mirror: Mirror | null
}

/** Both sides of a mirror. `copies[i]` is the secondary of `sources[i]`. */
export interface Mirror {
  name: string
  sources: Volume[]
  copies: Volume[]
  /** The name of the snapshots of the last complete point. */
  point: string
}

/** A backup in a target that both clusters use. */
export interface Backup {
  target: string
  /** The name that the volume had. */
  volume: string
  snapshot: string
  writer: ClockedSite
  content: Buffer
  wasEncrypted: boolean
}

/** Whether a mirror reserves the volume. */
export function isSecondary(volume: Volume): boolean {
  return volume.mirror?.copies.includes(volume) === true
}

/** Whether the volume's export accepts clients. */
export function isServed(volume: Volume): boolean {
  return volume.export?.isEnabled === true
}

/** Whether a client can use the volume, through its export or a new one. */
export function isUsable(volume: Volume): boolean {
  return !isSecondary(volume) && volume.export?.isEnabled !== false
}

/** Whether the volume has an NVMe export or a share. */
export function hasService(volume: Volume): boolean {
  return ['nvme', 'nfs', 'smb'].includes(volume.export?.kind ?? '')
}

/** Whether a locked snapshot protects the volume and its name. */
export function isLocked(volume: Volume): boolean {
  return [...volume.snapshots.values()].some(one => one.isLocked)
}

/** Returns a copy of `content`, extended with zeros to at least `bytes`. */
export function padded(content: Buffer, bytes: number): Buffer {
  return Buffer.concat([content], Math.max(content.length, bytes))
}

/** The expected state of both clusters and of the backup targets. */
export class Model {
  readonly volumes: Volume[] = []
  /** The volumes in the recycle bins, with their former names. */
  readonly bin: Volume[] = []
  readonly mirrors: Mirror[] = []
  /** In the order in which they were taken. */
  backups: Backup[] = []
  /** The exports that have ended, to which a client may still reconnect. */
  readonly formerExports: { volume: Volume; address: Export }[] = []
  /** The volumes that have taken a name of a mirrored volume, and may be owed its recovery points. */
  readonly heirs = new Set<Volume>()
  readonly #owedNames = new Map<string, Volume>()

  /** Updates `heirs` from the present names and mirrors. */
  trackHeirs(): void {
    for (const volume of this.volumes) {
      const key = `${volume.site.name}/${volume.name}`
      if ((this.#owedNames.get(key) ?? volume) !== volume) this.heirs.add(volume)
      if (volume.mirror || this.heirs.has(volume)) this.#owedNames.set(key, volume)
    }
  }

  /** Adds a volume without snapshots, export or mirror. It gets a copy of the content. */
  add(fields: Pick<Volume, 'site' | 'id' | 'name' | 'content' | 'isEncrypted'>): Volume {
    const volume: Volume = {
      ...fields,
      content: Buffer.from(fields.content),
      snapshots: new Map(),
      isProtected: false,
      hasOldClients: false,
      wasCloned: false,
      export: null,
      mirror: null,
    }
    this.volumes.push(volume)
    return volume
  }

  volumesOf(site: ClockedSite): Volume[] {
    return this.volumes.filter(one => one.site === site)
  }

  /** Returns the names that no volume of this cluster has. */
  freeNames(site: ClockedSite): string[] {
    return names.filter(name => this.volumesOf(site).every(one => one.name !== name))
  }

  /** The number of volumes that a step may still add. The limit keeps the checks short. */
  room(site: ClockedSite): number {
    return volumesPerSiteMax - this.volumesOf(site).length
  }

  /** Returns the backups that have the target and the volume name of `backup`, oldest first. */
  seriesOf({ target, volume }: Pick<Backup, 'target' | 'volume'>): Backup[] {
    return this.backups.filter(one => one.target === target && one.volume === volume)
  }
}

/** Removes an item that the list contains. */
export function remove<T>(list: T[], item: T): void {
  list.splice(list.indexOf(item), 1)
}
