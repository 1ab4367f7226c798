// Implements the `shoal share` operations: it validates a request, and turns it into the settings of a
// workload.

import { randomBytes } from 'node:crypto'
import { ShoalError } from '../../../common/errors.ts'
import { checkName } from '../../../common/names.ts'
import { systemRandom } from '../../../common/random.ts'
import { formatSize } from '../../../common/units.ts'
import type { ClusterState } from '../../../data/state.ts'
import { volumeNamed } from '../../../data/state-delta.ts'
import { type FileSystemType, sizeBytesMinOf } from '../../../filesystems/file-systems.ts'
import { isAwaited, switchExport } from '../../../state/exports/awaited-addresses.ts'
import { refuseIfHeld, reuseName } from '../../../state/exports/held-names.ts'
import { isServed, serviceName, serviceOf, shareHost } from '../../../state/exports/services.ts'
import { shareSpec } from '../../../state/exports/share-spec.ts'
import {
  type Share,
  type ShareOptions,
  type ShareProtocol,
  type ShareTask,
  sharesOf,
  updateMaintenance,
} from '../../../state/exports/shares.ts'
import { newWorkload, workloadOf, workloadWrite } from '../../../state/exports/workloads.ts'
import { requireTrusted } from '../../../state/grants.ts'
import { findVolume } from '../../../state/lookups.ts'
import { openOwnCopy } from '../../../state/own-copy.ts'
import { findPeer } from '../../cluster/membership/peers.ts'
import { ntHash, usersOf, withAllCopies, withUsers } from '../passwords.ts'
import { canListNetwork } from '../servers/ganesha.ts'
import { parseFloatingAddress, parseNetwork, refuseIfAddressTaken } from './addresses.ts'
import {
  type AskSessions,
  type CommonChange,
  type Found,
  type Lifecycle,
  possibleCandidates,
} from './lifecycle.ts'
import { trackMaintenance } from './maintenance-task.ts'
import { shareView } from './view.ts'
import { refuseIfReserved, requireUnclaimed } from './workloads.ts'

/** Samba gives these names another meaning. */
const reservedShareNames = ['global', 'homes', 'printers']
const reservedUserNames = ['root', 'nobody', 'nogroup']
/** Windows does not send longer names. */
const userNameLengthMax = 20
/** Ganesha's export IDs have 16 bits. It reserves 0 and 65535, and the shares of release 1.0 have 1. */
const exportIds = { first: 2, count: 65_533 }

/** The parameters of `shoal share create`. Without `peers`, the candidates are chosen. */
export interface NewShare {
  name: string
  protocol: 'nfs' | 'smb'
  /** The size of a new volume in bytes; null uses the existing volume `name`. */
  size: number | null
  address: string
  file_system: FileSystemType
  networks: string[]
  read_only_networks: string[]
  root_squash: boolean
  /** For NFS. The default is true. */
  privileged_ports?: boolean | undefined
  /** For SMB. The default is true. */
  require_encryption?: boolean | undefined
  peers: string[]
  /** Use the address although it is held for another volume. */
  reuse_name?: boolean | undefined
  /** With false, it is created without ever being served. */
  enabled?: boolean | undefined
}

/** The parameters of `shoal share set`. */
export interface ShareChange extends CommonChange {
  networks: string[]
  read_only_networks: string[]
  remove_networks: string[]
  root_squash: boolean | null
  privileged_ports?: boolean | undefined
  require_encryption?: boolean | undefined
  /** Enable the share although its old clients may be waiting, and its volume has changed. */
  reuse_name?: boolean | undefined
}

/** The parameters of `shoal share check`. */
export interface CheckRequest {
  repair: boolean
  discard_journal: boolean
  /** Check the share although clients are connected. */
  force: boolean
}

/** The share service. Methods that take a name throw `not_found` for an unknown share. */
export class Shares {
  readonly #lifecycle: Lifecycle

  constructor(lifecycle: Lifecycle) {
    this.#lifecycle = lifecycle
  }

  /** Lists the shares, without their sessions. */
  async list() {
    const state = await this.#lifecycle.cluster.state()
    const shares = sharesOf(state).sort((a, b) => a.id - b.id)
    return shares.map(one => shareView(state, one, null))
  }

  async show(name: string, ask: AskSessions) {
    return this.#view(await this.#find(name), ask)
  }

  async #view(found: Found<Share>, ask: AskSessions) {
    return shareView(found.state, found.service, await this.#lifecycle.sessions(found, ask))
  }

  /**
   * Creates a share, and returns once it is served. `createVolume` runs if the request has a size, and
   * its volume is deleted again if the share fails to start.
   * @throws ShoalError `usage`; `exists` if the name or the address is taken; `conflict` if the
   *   address is held; as `Lifecycle.launch`.
   */
  async create(request: NewShare, createVolume: (size: number) => Promise<unknown>) {
    const { cluster } = this.#lifecycle
    const before = await cluster.state()
    const { address } = newSettings(before, request)
    candidatesOf(before, request)
    // No volume has the ID 0, which stands for the one that is about to be created.
    const owner = request.size === null ? findVolume(before, request.name).id : 0
    const claim = { kind: 'share', name: shareHost({ address }), owner } as const
    const refuseOldClients = (state: ClusterState) => {
      if (request.reuse_name) return
      refuseIfHeld(state, claim)
      if (isAwaited(state, owner, claim.name)) throw oldClientsError(request.name, claim.name)
    }
    refuseOldClients(before)
    if (request.size !== null) await createVolume(request.size)
    const volume = findVolume(await cluster.state(), request.name).id
    const identity = systemRandom.hex(16)
    try {
      const settings = await cluster.change(state => {
        const { share } = newSettings(state, request)
        const candidates = candidatesOf(state, request)
        refuseOldClients(state)
        requireUnclaimed(state, request.name)
        // A clone has the inodes of its origin, and would otherwise accept the file handles of that.
        if (request.protocol === 'nfs')
          share.export_id = exportIds.first + (volume % exportIds.count)
        const spec = shareSpec(request.protocol, { id: volume, name: request.name }, address)
        const settings = { candidates, protocol: { ...spec, access: [], share }, is_enabled: false }
        const record = newWorkload(identity, settings)
        return { writes: workloadWrite(state, record, record), reply: () => settings }
      })
      const wanted = { ...settings, is_enabled: request.enabled ?? true }
      const found = (await this.#lifecycle.launch(
        volume,
        wanted,
        request.peers.length === 0,
      )) as Found<Share>
      if (request.reuse_name) await reuseName(cluster, claim)
      return shareView(found.state, found.service, [])
    } catch (thrown) {
      if (request.size !== null)
        await cluster
          .change(state => (workloadOf(state, volume) ? [] : { type: 'delete_volume', volume }))
          .catch(() => null)
      throw thrown
    }
  }

  /**
   * Changes a share, and returns once the change is in effect.
   * @throws As `Lifecycle.change` and `switchExport`.
   */
  async set(name: string, change: ShareChange, ask: AskSessions) {
    const found = await this.#find(name)
    const candidate = (peer: string) => ({
      peer: requireTrusted(findPeer(found.state, peer), 'serve a share').id,
      portal: null,
      slot: 0,
    })
    if (change.enabled) refuseIfReserved(found.state, { id: found.service.volume, name })
    const adjust = ({ service }: Found<Share>) => {
      const { protocol } = service.settings
      return { ...protocol, share: changed(protocol, change) }
    }
    const { volume, settings } = found.service
    const subject = { volume, is_enabled: settings.is_enabled, command: `shoal share set ${name}` }
    const result = await switchExport(this.#lifecycle.cluster, subject, change, () =>
      this.#lifecycle.change(found, change, ask, { candidate, adjust }),
    )
    if (change.enabled !== false || !result.service.maintenance?.task)
      return this.#view(result, ask)
    await updateMaintenance(this.#lifecycle.cluster, result.service, ({ task, ...rest }) => rest)
    return this.show(name, ask)
  }

  /**
   * Requests a check of the file system, and returns without waiting for it. `takeSnapshot` gets the name
   * of the snapshot that precedes a repair.
   * @throws ShoalError `busy` if clients are connected; as `#request`.
   */
  async check(
    name: string,
    { repair, discard_journal, force }: CheckRequest,
    ask: AskSessions,
    takeSnapshot: (name: string) => Promise<unknown>,
  ) {
    const found = await this.#find(name)
    if (discard_journal && !repair)
      throw new ShoalError('usage', 'only a repair can discard the journal', {
        next: 'add --repair',
      })
    const id = newTaskId()
    const snapshot = repair ? `${name}@before-repair-${id}` : null
    const kind = repair ? 'repair' : 'check'
    return this.#request(
      found,
      { id, kind, discards_journal: discard_journal, snapshot },
      async () => {
        if (!force && isServed(found.state, found.service))
          await this.#lifecycle.refuseIfInUse(found, ask)
        if (snapshot !== null) await takeSnapshot(snapshot)
      },
    )
  }

  /** Requests a trim, and returns without waiting for it. @throws As `#request`. */
  async trim(name: string) {
    const found = await this.#find(name)
    const task = { id: newTaskId(), kind: 'trim', discards_journal: false, snapshot: null } as const
    return this.#request(found, task, async () => {
      if (isServed(found.state, found.service)) return
      throw new ShoalError('conflict', `no peer serves share ${name}`, {
        next: `shoal share show ${name}`,
      })
    })
  }

  /**
   * Runs `prepare` and records `task`. If an equal task is pending, it returns that one instead. A check
   * replaces a pending trim, which never ends if the file system cannot be mounted.
   * @throws ShoalError `conflict` if the share is disabled; `busy` during another task.
   */
  async #request({ state, service }: Found<Share>, task: ShareTask, prepare: () => Promise<void>) {
    const volume = serviceName(state, service)
    const isPrepared = chooseTask(volume, service, service.maintenance?.task, task) === task
    if (isPrepared) await prepare()
    const { cluster, selfId } = this.#lifecycle
    return cluster.change(now => {
      const share = sharesOf(now).find(one => one.identity === service.identity)
      if (!share) throw new ShoalError('not_found', `share ${volume} has been deleted meanwhile`)
      const chosen = chooseTask(volume, share, share.maintenance?.task, task)
      if (chosen === task && !isPrepared)
        throw new ShoalError('conflict', `the ${task.kind} of share ${volume} has just ended`, {
          next: `shoal share show ${volume}`,
        })
      const maintenance = { ...share.maintenance, task: chosen }
      const tracked = trackMaintenance(now, share, chosen, selfId()!)
      return {
        writes: [
          ...(chosen === task ? [workloadWrite(now, share, { ...share, maintenance })] : []),
          ...tracked.writes,
        ],
        reply: () => ({ volume, id: chosen.id, kind: chosen.kind, task: tracked.task }),
      }
    })
  }

  /** Deletes a share, and keeps its volume. @throws As `Lifecycle.delete`. */
  async delete(name: string, force: boolean, ask: AskSessions): Promise<void> {
    await this.#lifecycle.delete(await this.#find(name), force, ask)
  }

  /**
   * Adds an SMB user, or replaces it. Returns the password if it was generated.
   * @throws ShoalError `usage` for an invalid name; `conflict` for an NFS share; `timeout`.
   */
  async setUser(name: string, user: string, given: string | null, read_only: boolean) {
    const { volume } = (await this.#findSmb(name)).service
    if (reservedUserNames.includes(checkName('user', user)) || user.length > userNameLengthMax) {
      throw new ShoalError('usage', `${user} cannot be the name of a user`, {
        next: `use at most ${userNameLengthMax} characters, and none of ${reservedUserNames.join(', ')}`,
      })
    }
    const password = given ?? randomBytes(15).toString('base64url')
    const { cluster } = this.#lifecycle
    await this.#lifecycle.update<Share>(volume, async ({ service }) => {
      const bare = { name: user, read_only, copies: [] }
      const added = await withAllCopies(cluster, service, bare, ntHash(password))
      const users = [...usersOf(service).filter(one => one.name !== user), added]
      return withUsers(service, users)
    })
    await this.#lifecycle.settle(volume)
    return { name: user, read_only, password: given === null ? password : null }
  }

  /** Returns whether a user has `password`. @throws ShoalError `unavailable` if this peer has no copy. */
  async hasPassword(
    { copies }: { copies: { sealed: string }[] },
    password: string,
  ): Promise<boolean> {
    return (await openOwnCopy(this.#lifecycle.cluster.data, copies)) === ntHash(password)
  }

  /** Removes an SMB user, and ends its sessions. @throws ShoalError `not_found`; `timeout`. */
  async removeUser(name: string, user: string): Promise<void> {
    const { service } = await this.#findSmb(name)
    if (!usersOf(service).some(one => one.name === user)) {
      throw new ShoalError('not_found', `share ${name} has no user ${user}`, {
        next: `shoal share show ${name}`,
      })
    }
    await this.#lifecycle.update<Share>(service.volume, ({ service: current }) => {
      const users = usersOf(current).filter(one => one.name !== user)
      return withUsers(current, users)
    })
    await this.#lifecycle.settle(service.volume)
  }

  async #find(name: string): Promise<Found<Share>> {
    const state = await this.#lifecycle.cluster.state()
    const { id } = findVolume(state, name)
    const service = sharesOf(state).find(one => one.volume === id)
    if (service) return { state, service }
    throw new ShoalError('not_found', `${name} is not a share`, { next: 'shoal share list' })
  }

  async #findSmb(name: string): Promise<Found<Share>> {
    const found = await this.#find(name)
    if (found.service.settings.protocol.kind === 'smb') return found
    throw new ShoalError('conflict', `${name} is an NFS share, which has no users`, {
      next: `admit clients by their addresses: shoal share set ${name} --allow NETWORK`,
    })
  }
}

function newTaskId(): string {
  return randomBytes(4).toString('hex')
}

function chooseTask(
  name: string,
  service: Share,
  pending: ShareTask | undefined,
  wanted: ShareTask,
): ShareTask {
  if (!service.settings.is_enabled)
    throw new ShoalError('conflict', `share ${name} is disabled`, {
      next: `shoal share set ${name} --enable`,
    })
  if (!pending) return wanted
  if (pending.kind === wanted.kind && pending.discards_journal === wanted.discards_journal)
    return pending
  if (pending.kind === 'trim') return wanted
  throw new ShoalError('busy', `a ${pending.kind} of share ${name} is running`, {
    next: `wait for it, or cancel it: shoal share set ${name} --disable`,
  })
}

/** Returns the peers that the request names, or else all that can serve a share. */
function candidatesOf(state: ClusterState, request: NewShare) {
  const named = [...new Set(request.peers)].map(name =>
    requireTrusted(findPeer(state, name), 'serve a share'),
  )
  const peers = named.length > 0 ? named : possibleCandidates(state)
  return peers.map(({ id }) => ({ peer: id, portal: null, slot: 0 }))
}

function newSettings(state: ClusterState, request: NewShare) {
  const { name, protocol: kind, size, file_system, networks, read_only_networks } = request
  const address = parseFloatingAddress(request.address)
  const existing = volumeNamed(state, name)
  if (existing && serviceOf(state, existing.id))
    throw new ShoalError('exists', `${name} is already shared or exported`, {
      next: 'shoal share list',
    })
  if (!existing && size === null)
    throw new ShoalError('not_found', `there is no volume ${name}`, {
      next: 'create it with --size SIZE',
    })
  if (existing && size === null) requireUnclaimed(state, name)
  if (size !== null && size < sizeBytesMinOf(file_system))
    throw new ShoalError(
      'usage',
      `${file_system} needs at least ${formatSize(sizeBytesMinOf(file_system))}`,
    )
  if (kind === 'smb' && reservedShareNames.includes(name))
    throw new ShoalError('usage', `Samba reserves the name ${name}`, { next: 'choose another one' })
  refuseIfAddressTaken(state, address)
  const empty = { networks: [], read_only_networks: [], squashes_root: true, users: [] }
  const root_squash = request.root_squash ? null : false
  const access = { networks, read_only_networks, remove_networks: [], root_squash }
  const encryptsByDefault = kind === 'smb'
  const { privileged_ports, require_encryption = encryptsByDefault || undefined } = request
  const options = { privileged_ports, require_encryption }
  const defaults = { file_system, ...empty, privileged_ports: kind === 'nfs' }
  const share = changed({ kind, address, share: defaults }, { ...access, ...options })
  return { address, share }
}

function changed(
  { kind, address, share }: Pick<ShareProtocol, 'kind' | 'address' | 'share'>,
  change: Omit<ShareChange, keyof CommonChange>,
): ShareOptions {
  const [writers, readers, removed] = [
    change.networks.map(parseNetwork),
    change.read_only_networks.map(parseNetwork),
    change.remove_networks.map(parseNetwork),
  ]
  if (kind === 'smb' && change.privileged_ports !== undefined)
    throw new ShoalError('usage', 'only an NFS share can require privileged ports')
  const { require_encryption } = change
  if (kind === 'nfs' && require_encryption !== undefined)
    throw new ShoalError('usage', 'only an SMB share can encrypt its traffic')
  if (kind === 'smb' && (readers.length > 0 || change.root_squash !== null)) {
    throw new ShoalError('usage', 'only an NFS share has read-only networks, or squashes root', {
      next: 'for SMB, make users read-only instead',
    })
  }
  const foreign = [...writers, ...readers].find(one => one.includes(':') !== address.includes(':'))
  if (foreign) {
    throw new ShoalError(
      'usage',
      `the clients in ${foreign} cannot reach ${shareHost({ address })}`,
      {
        next: 'use either IPv4 or IPv6 for both the address and the networks',
      },
    )
  }
  const unlisted = [...writers, ...readers].find(one => kind === 'nfs' && !canListNetwork(one))
  if (unlisted) {
    throw new ShoalError('usage', `an NFS share cannot admit the network ${unlisted}`, {
      why: 'NFS-Ganesha does not read prefix lengths from 100 to 119',
      next: 'name the clients, networks of /120 or smaller, or a network of /99 or larger',
    })
  }
  const unknown = removed.find(
    one => ![...share.networks, ...share.read_only_networks].includes(one),
  )
  if (unknown) {
    throw new ShoalError('not_found', `${unknown} is not one of the share's networks`, {
      next: 'name the network exactly as shoal share show lists it',
    })
  }
  const named = [...writers, ...readers, ...removed]
  const merge = (old: string[], added: string[]) => [
    ...new Set([...old.filter(one => !named.includes(one)), ...added]),
  ]
  return {
    ...share,
    networks: merge(share.networks, writers),
    read_only_networks: merge(share.read_only_networks, readers),
    squashes_root: change.root_squash ?? share.squashes_root,
    privileged_ports: change.privileged_ports ?? share.privileged_ports,
    ...(change.privileged_ports === false && { is_any_port_chosen: true }),
    ...(require_encryption !== undefined && { require_encryption }),
  }
}

function oldClientsError(name: string, address: string): ShoalError {
  const message = `the clients of an earlier share of ${name} may be waiting at ${address}`
  return new ShoalError('conflict', message, {
    why: 'they would repeat their last writes when they reconnect, and could overwrite newer data',
    next: 'unmount those clients, and then run shoal share create with --reuse-name; or choose another address',
  })
}
