// Attaches, hands over and releases the volumes of a libvirt domain, for `shoal libvirt-hook`
// (https://libvirt.org/hooks.html). It uses only the API and the domain's XML, because a hook that called
// libvirt would deadlock. A label records which domain last started with an exclusive volume. Several
// domains on a host may use a shared volume or a snapshot, and the last of them releases it.

import { stat } from 'node:fs/promises'
import { basename, dirname } from 'node:path'
import type { ApiClient } from '../../api/client.ts'
import type { Reply } from '../../api/contract.ts'
import { outageCodes, ShoalError } from '../../common/errors.ts'
import { domainLabel } from '../../common/labels.ts'
import { isSnapshotName } from '../../common/names.ts'
import { retry } from '../../common/retry.ts'
import { refuseIncomplete } from '../../common/unfinished-imports.ts'
import { addUser, forgetUsers, hasUsers, removeUser } from '../../filesystems/device-users.ts'
import { findHolders } from '../../filesystems/holders.ts'
import { withLock } from '../../filesystems/lock.ts'
import type { Handover } from './libvirt-note.ts'
import { type Element, parseXml, select, textAt } from './xml.ts'

/**
 * How long the hook waits for the cluster. libvirt starts its autostart domains once, perhaps
 * before the other peers have booted.
 */
const clusterWaitMs = 60_000
const clusterRetryMs = 1_000

/** A disk on Shoal. `socket` is null for a block device. */
export interface DomainDisk {
  volume: string
  socket: string | null
  /** The ID in an export name or a socket name of the form `NAME~ID`. */
  id?: number
  /** The protocol of the disk's socket. It is absent for NBD. */
  kind?: 'vhost-user'
  /** Set if a disk of the running domain is about to be copied to the volume. */
  isMoveTarget?: true
}

/** What the hook needs to know about a domain. */
export interface Domain {
  uuid: string
  name?: string
  /** The user that runs QEMU, if the domain has one of its own. */
  user?: string
  disks: DomainDisk[]
}

/** Finds the disks that are a link in `linkDir`, or an export on a socket of its own. */
export function parseDomain(xml: string, linkDir: string): Domain {
  const domain = parseXml(xml, 'domain')
  const sources = select(domain, 'devices/disk').flatMap(sourcesOf)
  const disks = sources.flatMap(source => diskOf(source, linkDir))
  const owner = select(domain, 'seclabel').find(one => one.getAttribute('model') === 'dac')
  // The label is `USER:GROUP`, and a `+` marks a numeric ID.
  const user = owner && /^\+?([^:]+):/.exec(textAt(owner, 'label'))?.[1]
  const identity = { uuid: textAt(domain, 'uuid'), name: textAt(domain, 'name') }
  return { ...identity, ...(user && { user }), disks }
}

/** Returns the disk of a source, or none if that is not on Shoal. */
function diskOf(source: Element, linkDir: string): DomainDisk[] {
  const device = source.getAttribute('dev') ?? ''
  if (dirname(device) === linkDir) return [{ volume: basename(device), socket: null }]
  const path = source.getAttribute('path') ?? ''
  const vhost = /\/vhost\.d\/([^/]+)~(\d+)\.sock$/.exec(path)
  if (vhost) return [{ volume: vhost[1]!, socket: path, id: Number(vhost[2]), kind: 'vhost-user' }]
  const socket = select(source, 'host')[0]?.getAttribute('socket') ?? ''
  const isOwnSocket =
    source.getAttribute('protocol') === 'nbd' && basename(dirname(socket)) === 'nbd.d'
  const id = /~(\d+)$/.exec(source.getAttribute('name') ?? '')?.[1]
  const disk = { volume: basename(socket, '.sock'), socket, ...(id && { id: Number(id) }) }
  return isOwnSocket ? [disk] : []
}

/**
 * Guards the start of a domain, which every restart of the daemon would otherwise give I/O errors.
 * @throws ShoalError `refused` if a disk on a socket neither reconnects nor pauses the domain.
 */
export function requireReconnection(xml: string, linkDir: string): void {
  for (const element of select(parseXml(xml, 'domain'), 'devices/disk')) {
    const driver = select(element, 'driver')[0]
    const policy = driver?.getAttribute('error_policy')
    const pauses = policy === 'stop' && (driver!.getAttribute('rerror_policy') || policy) === 'stop'
    for (const source of sourcesOf(element)) {
      const [disk] = diskOf(source, linkDir)
      const reconnect = select(source, 'reconnect')[0]
      const waits = Number(reconnect?.getAttribute(disk?.kind ? 'timeout' : 'delay')) > 0
      if (!disk?.socket || waits || pauses) continue
      throw new ShoalError('refused', `the disk on ${disk.volume} cannot reconnect`, {
        why: 'a restart or an upgrade of the daemon would give the guest I/O errors',
        next: disk.kind
          ? "add <reconnect enabled='yes' timeout='1'/> to its <source>"
          : "add <reconnect delay='600'/> to its <source> or, if libvirt drops that, error_policy='stop' to its <driver>",
      })
    }
  }
}

/** Returns the source of a disk, followed by those of its backing chain. */
function sourcesOf(layer: Element): Element[] {
  return [...select(layer, 'source'), ...select(layer, 'backingStore').flatMap(sourcesOf)]
}

/** The volumes of one domain on this host. */
export class DomainVolumes {
  readonly #api: ApiClient
  readonly #domain: Domain

  constructor(api: ApiClient, domain: Domain) {
    this.#api = api
    this.#domain = domain
  }

  /** Returns the attachments that an incoming migration takes over. It changes nothing. */
  async planHandover(): Promise<Handover> {
    const volumes = await Promise.all(this.#domain.disks.map(disk => this.#describe(disk.volume)))
    const { peer } = await this.#api.call('cluster.show')
    return volumes.flatMap(volume => {
      const source = volume?.attachments.find(one => one.peer !== peer)
      const isOurs = volume?.labels[domainLabel] === this.#domain.uuid
      return source && isOurs ? [`${volume!.id}:${source.generation}`] : []
    })
  }

  /**
   * Attaches all volumes, or none. It attaches beside another host only if `handover` names that
   * host's attachment. Idempotent.
   * @throws ShoalError `busy` if another host, another domain or a mount on this host uses one of them.
   */
  async attach(handover: Handover = []): Promise<void> {
    const peer = (
      await retry(outageCodes, () => this.#api.call('cluster.show'), clusterWaitMs, clusterRetryMs)
    ).peer
    const added: DomainDisk[] = []
    try {
      // The lock keeps a domain that starts at the same time from also finding the volume unused.
      for (const disk of this.#domain.disks)
        await withLock(disk.volume, async () => {
          const volume = await retry(
            outageCodes,
            () => this.#describe(disk.volume),
            clusterWaitMs,
            clusterRetryMs,
          )
          if (volume && !disk.isMoveTarget) refuseIncomplete(volume)
          const known = withId(disk, volume)
          if (volume && !volume.shared) await this.#refuseIfUsedHere(volume, peer)
          if (volume?.attachments.every(one => one.peer !== peer)) added.push(known)
          const isOurs = volume?.labels[domainLabel] === this.#domain.uuid
          const source = volume && isOurs ? this.#sourceOf(volume, peer, handover) : undefined
          await this.#attachAsUser(known, source)
          if (volume && !volume.shared && !isOurs) await this.#claim(volume)
        })
    } catch (thrown) {
      // The hook `release` would leave a volume that still has the label of another domain.
      await Promise.allSettled(added.map(disk => this.#releaseOne(disk)))
      throw thrown
    }
  }

  /**
   * Releases the volumes on this host, except those that another domain uses. libvirt calls it also
   * after a failed start.
   * @returns The errors of the volumes that stay attached.
   */
  async release(): Promise<ShoalError[]> {
    const results = await Promise.allSettled(
      this.#domain.disks.map(async disk => {
        const volume = await this.#describe(disk.volume)
        const owner = volume && !volume.shared ? volume.labels[domainLabel] : undefined
        if (owner === undefined || owner === this.#domain.uuid)
          await this.#releaseOne(withId(disk, volume))
      }),
    )
    const errors: ShoalError[] = results.flatMap(one =>
      one.status === 'rejected' ? [one.reason] : [],
    )
    return errors.filter(error => error.code !== 'not_found')
  }

  /**
   * Returns the peer from which the domain is migrating, or undefined if this is an ordinary start.
   * @throws ShoalError `busy` if such a start would profit from the handover of an earlier migration.
   */
  #sourceOf(
    { id, name, attachments, handover }: Volume,
    peer: string,
    noted: Handover,
  ): string | undefined {
    const other = attachments.find(one => one.peer !== peer)
    if (other && noted.includes(`${id}:${other.generation}`)) return other.peer
    if (!other || !handover) return undefined
    throw new ShoalError('busy', `${name} is also attached on ${other.peer}`, {
      next: `if the domain does not run there: shoal volume release ${name} --peer ${other.peer}`,
    })
  }

  /** Looks a volume up. Returns null for a snapshot, which any number of domains may read. */
  async #describe(name: string): Promise<Volume | null> {
    if (isSnapshotName(name)) return null
    return this.#api.call('volume.show', {
      params: { name },
      query: { usage: false, current: true },
    })
  }

  /**
   * Refuses a volume that another domain or a mount on this host is using. The cluster keeps other
   * hosts away, but an attach on the same host would succeed.
   */
  async #refuseIfUsedHere(volume: Volume, peer: string): Promise<void> {
    const { name, labels, attachments } = volume
    if (attachments.every(one => one.peer !== peer)) return
    if ((labels[domainLabel] ?? this.#domain.uuid) !== this.#domain.uuid)
      throw usedByAnother(volume)
    // QEMU does not open a device exclusively, so the kernel would not stop it.
    const device = (await this.#api.call('device.list')).find(
      one => one.volume === name && one.kind !== 'export',
    )
    const holders = device ? await findHolders(device.path) : []
    if (holders.length === 0) return
    throw new ShoalError('busy', `${name} is held by ${holders.join(', ')} on this host`, {
      next: 'unmount or deactivate that, and start the domain again',
    })
  }

  async #claim({ name, id }: Volume): Promise<void> {
    const body = { labels: { [domainLabel]: this.#domain.uuid } }
    await this.#api.call('volume.label', { params: { name }, body, ifId: id })
  }

  /**
   * Attaches a disk, and records the domain as its user. QEMU opens the disk only later, so until
   * then the kernel would not keep it from being detached.
   */
  async #attachAsUser(disk: DomainDisk, source: string | undefined): Promise<void> {
    if (!(await this.#attachmentOf(disk.volume))) await forgetUsers(disk.volume)
    await this.#attachOne(disk, source)
    const attachment = await this.#attachmentOf(disk.volume)
    if (attachment) await addUser(attachment, this.#domain.uuid)
  }

  /** Returns the device or the export through which this host serves a volume, if there is one. */
  async #attachmentOf(volume: string) {
    const served = await this.#api.call('device.list')
    return served.find(one => one.volume === volume && one.state !== 'fenced')
  }

  async #attachOne(
    { volume, socket, id: ifId, kind }: DomainDisk,
    handover_from: string | undefined,
  ): Promise<void> {
    const common = { volume, handover_from, transient: true }
    if (socket === null) {
      const device = { via: 'auto', read_only: false, queues: 0, no_probe: true } as const
      await this.#api
        .call('device.attach', { body: { ...common, ...device }, ifId })
        .catch(async (error: ShoalError) => {
          // A service attaches the volumes of its domain itself, and only on the serving peer.
          const isOurService =
            this.#domain.name !== undefined && error.data?.domain === this.#domain.name
          if (!isOurService || !(await this.#attachmentOf(volume))) throw error
        })
      return
    }
    const { uri } = await this.#api.call('export.create', {
      body: { ...common, kind: kind ?? 'nbd', user: this.#domain.user },
      ifId,
    })
    const served = kind ? uri : new URL(uri).searchParams.get('socket')!
    const [actual, wanted] = await Promise.all(
      [served, socket].map(path => stat(path).catch(() => null)),
    )
    if (actual && actual.ino === wanted?.ino) return
    throw new ShoalError('conflict', `${volume} is served on ${served}, not on ${socket}`, {
      next: `correct the socket in the domain's XML, or end that export: shoal export delete ${volume}`,
    })
  }

  #releaseOne({ volume: name, id: ifId }: DomainDisk): Promise<void> {
    return withLock(name, async () => {
      const attachment = await this.#attachmentOf(name)
      if (attachment) {
        await removeUser(attachment, this.#domain.uuid)
        if (await hasUsers(attachment)) return
      }
      const body = { peer: null, force: false }
      // The daemon may not have noticed yet that QEMU has gone.
      await retry('busy', () => this.#api.call('volume.release', { params: { name }, body, ifId }))
    })
  }
}

type Volume = Reply<'volume.show'>

/**
 * Adds the volume's ID to a disk. The ID in the domain's XML takes precedence, so that the API
 * refuses a later volume of that name.
 */
function withId(disk: DomainDisk, volume: Volume | null): DomainDisk {
  return volume ? { id: volume.id, ...disk } : disk
}

function usedByAnother({ name, labels }: Volume): ShoalError {
  return new ShoalError('busy', `${name} is in use by domain ${labels[domainLabel]} on this host`, {
    next: `stop that domain; if it is not running: shoal volume release ${name}`,
  })
}
