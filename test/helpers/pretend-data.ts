// A test double of the data process. It speaks the control protocol over a real unix socket and keeps
// the cluster state as a plain object that tests may edit. Commands run through the real state machine
// in the addon. It stores no data and has no consensus; test/e2e covers the real process.
import { mkdirSync, rmSync, writeFileSync } from 'node:fs'
import { createServer, type Server, type Socket } from 'node:net'
import { dirname } from 'node:path'
import type { Applied, Command, Outcome, RequestReport } from '../../src/data/command.ts'
import { encodeFrame, FrameDecoder } from '../../src/data/frame.ts'
import type {
  AttachedDevice,
  AttachParams,
  CreatedExport,
  CreateExportParams,
  DataEvent,
  DataMethods,
  LocalCache,
  LocalDisk,
  MethodName,
  TimeReport,
} from '../../src/data/protocol.ts'
import {
  attachedOn,
  attachmentOn,
  type ClusterState,
  isActive,
  type Via,
  type VolumeRecord,
} from '../../src/data/state.ts'
import { applyCommand, partsOf } from './fixtures/apply-command.ts'
import { addDisk, addPeer, emptyState, makeDataStatus } from './fixtures/cluster-fixture.ts'

type Params = Record<string, unknown>
type Handler = (params: Params) => unknown
type Handlers = {
  [M in MethodName]: (params: DataMethods[M]['params']) => DataMethods[M]['result']
}

/** Thrown by a handler to make the double send an error reply. */
export class PretendError extends Error {
  readonly code: string
  readonly data: object | null

  constructor(code: string, message: string, data: object | null = null) {
    super(message)
    this.code = code
    this.data = data
  }
}

/** The double. Tests set its public fields to arrange a scenario, and read them to check requests. */
export class PretendData {
  /** Undefined while this peer is in no cluster. */
  state: ClusterState | undefined
  selfId: number | null = null
  /** Fields that `disk.list` reports for every local disk instead of those of a healthy one. */
  localDisk: Partial<LocalDisk> = {}
  /** Fields that `time.get` reports instead of those of agreeing clocks. */
  time: Partial<TimeReport> = {}
  /** Every request received so far. */
  readonly calls: { method: string; params: Params }[] = []
  /** The reports for the history, which the state's JSON form does not hold. */
  readonly reports: RequestReport[] = []
  /** The commands of every other `propose` request received so far, with those of a batch listed singly. */
  readonly proposals: Command[] = []
  /** Handlers that replace the default ones, by method. */
  readonly overrides = new Map<string, Handler>()
  /** Methods that never get a reply. */
  readonly unanswered = new Set<string>()
  /** Whether `volume.attach` finds a kernel driver. */
  hasKernel = false
  readonly #server: Server
  readonly #sockets = new Set<Socket>()
  /** The state after each transaction with a reply, by its log index. */
  readonly #replyStates = new Map<number, ClusterState>()
  #cache: LocalCache | null = null

  constructor() {
    this.#server = createServer(socket => this.#serve(socket))
  }

  async listen(path: string): Promise<void> {
    rmSync(path, { force: true })
    await new Promise<void>(resolve => this.#server.listen(path, resolve))
  }

  /** Closes the socket. To the control process, this looks like a crash. */
  async close(): Promise<void> {
    for (const socket of this.#sockets) socket.destroy()
    await new Promise(resolve => this.#server.close(resolve))
  }

  get connections(): number {
    return this.#sockets.size
  }

  /** Sends an event to every client. */
  emit(event: DataEvent): void {
    for (const socket of this.#sockets) socket.write(encodeFrame(event))
  }

  /** Publishes a change that the test made to `state` directly. */
  changed(): void {
    this.state!.index++
    this.state!.map_epoch++
    this.#publish()
  }

  /** Applies a command with the real state machine, and notifies the clients. */
  apply(command: Command): Outcome {
    const outcome = applyCommand(this.#requireState(), command)
    if (command.type === 'batch' && command.guard?.has_reply)
      this.#replyStates.set(this.state!.index, structuredClone(this.state!))
    this.#publish()
    return outcome
  }

  #publish(): void {
    const { index, map_epoch } = this.state!
    this.emit({ event: 'state.changed', data: { index, map_epoch, tables: ['outline'] } })
  }

  #serve(socket: Socket): void {
    this.#sockets.add(socket)
    socket.on('close', () => this.#sockets.delete(socket))
    socket.on('error', () => undefined)
    const decoder = new FrameDecoder()
    socket.on('data', (chunk: Buffer) => {
      for (const message of decoder.push(chunk)) {
        const { id, method, params } = message as { id: number; method: string; params: Params }
        const reply = this.#reply(method, params)
        if (!this.unanswered.has(method)) socket.write(encodeFrame({ id, ...reply }))
      }
    })
  }

  /** Returns the result of a request, without the socket. @throws PretendError. */
  answer(method: string, params: Params): unknown {
    const handler = this.overrides.get(method) ?? (this.#handlers[method as MethodName] as Handler)
    return handler(params) ?? null
  }

  #reply(method: string, params: Params): object {
    this.calls.push({ method, params })
    try {
      return { result: this.answer(method, params) }
    } catch (thrown) {
      const { code, message, data } = thrown as PretendError
      return { error: { code: code ?? 'internal', message, data: data ?? null } }
    }
  }

  readonly #handlers: Handlers = {
    hello: () => ({
      protocol: 6,
      version: '0.1.0',
      pid: process.pid,
      started_at_ms: 1,
      peer_id: this.selfId,
      cluster_id: this.state?.cluster_id ?? null,
    }),
    'cluster.init': ({ name, peer_name }) => {
      this.state = { ...emptyState(), name }
      this.selfId = addPeer(this.state, peer_name)
      return { cluster_id: this.state.cluster_id, peer_id: this.selfId }
    },
    'cluster.token': ({ ttl_ms }) => ({
      token: 'shoal1-x',
      hash: 'ab'.repeat(32),
      expires_at_ms: 1 + ttl_ms,
    }),
    'cluster.join': () => {
      throw new PretendError('refused', 'the token has expired')
    },
    'cluster.leave': () => ({}),
    'cluster.announce_authority': () => {
      throw new PretendError('unavailable', 'only a real data process stores the key')
    },
    'cluster.recover': () => {
      throw new PretendError('conflict', 'a majority of the voters is reachable')
    },
    'cluster.continue_alone': () => {
      throw new PretendError('conflict', 'the cluster has a leader')
    },
    'cluster.claimed': () => ({}),
    'peer.vouch': () => ({}),
    'cluster.recover_from_disks': () => {
      throw new PretendError('refused', 'none of these disks holds a backup of the cluster state')
    },
    'state.get': ({ at }) =>
      (at !== undefined && this.#replyStates.get(at)) || this.#requireState(),
    propose: ({ command }) => {
      if (command.type === 'record_requests') {
        const state = this.#requireState()
        this.reports.push(...command.requests)
        return { outcome: applyCommand(structuredClone(state), command), index: state.index }
      }
      this.proposals.push(...partsOf(command))
      return { outcome: this.apply(command), index: this.state!.index }
    },
    'history.list': () => [],
    'state.barrier': () => ({}),
    'time.get': () => ({
      time_ms: Math.max(Date.now(), this.#requireState().time_ms),
      steps: this.#requireState().clock.steps,
      is_after_outage: false,
      is_confirmed: true,
      offset_ms: 0,
      skewed: [],
      ...this.time,
    }),
    'log.take': () => ({ deltas: [] }),
    'log.offer': () => 'ignore',
    'log.arrivals': () => [{ peer: 2, index: 17, source: 'gossip', delay_ms: 12 }],
    'cache.add': ({ path }) => {
      const figures = { size: 2 ** 31, capacity: 2 ** 30, used: 0, hits: 0, misses: 0, written: 0 }
      this.#cache = { path, state: 'active', reason: null, ...figures }
      return this.#cache
    },
    'cache.get': () => this.#cache,
    'client.list': () => [],
    'cache.remove': () => {
      this.#cache = null
      return {}
    },
    'disk.probe': () => ({ size: 2 ** 31, kind: 'file', found: null, refusal: null }),
    'disk.add': ({ path }) => {
      const disk_id = addDisk(this.#requireState(), this.selfId!)
      this.#requireState().disks.at(-1)!.path = path
      this.changed()
      return { disk_id, store_uuid: 'ab'.repeat(16), size: 2 ** 31 }
    },
    'disk.list': () =>
      (this.state?.disks ?? [])
        .filter(disk => disk.peer === this.selfId)
        .map(disk => ({
          disk_id: disk.id,
          path: disk.path,
          state: 'open',
          reason: null,
          stats: { used_bytes: 4096, writable_bytes: 2 ** 30 },
          scrub: null,
          checks: [],
          recovery: null,
          ...this.localDisk,
        })),
    'disk.check': () => ({ scrub: 2 ** 48 + 1 }),
    'disk.pace_scrubs': () => ({}),
    'disk.wipe': ({ roots }) => roots.map(() => ({ percent: 100, lacks_space: false })),
    'disk.resize': () => ({ previous_size: 2 ** 31, size: 2 ** 31 }),
    'net.check_mtu': () => [],
    'net.paths': () => [],
    'net.set_networks': () => ({}),
    'net.ask_voters': () => [],
    'key.set': () => ({ id: '1'.repeat(16) }),
    'key.import': () => ({ id: '1'.repeat(16) }),
    'key.generate': () => ({
      id: '2'.repeat(16),
      wrapper: '1'.repeat(16),
      sealed: '0'.repeat(184),
    }),
    'secret.seal': ({ sealing_key, secret }) => sealing_key + Buffer.from(secret).toString('hex'),
    'secret.open': ({ sealed }) => {
      const sealing_key = String(this.selfId).padStart(64, '0')
      const open = (box: string) =>
        box.startsWith(sealing_key) ? Buffer.from(box.slice(64), 'hex').toString() : null
      return { sealing_key, secrets: sealed.map(open) }
    },
    'iscsi.seal': () => ({ id: '0'.repeat(16), is_mutual: false, copies: [] }),
    'iscsi.status': () => ({ designator: '6'.repeat(32), gateways: [] }),
    'iscsi.reservations': () => ({
      generation: 0,
      reservation_type: null,
      registrations: [],
      reserved_by: null,
    }),
    'iscsi.clear': () => ({}),
    'iscsi.low_space': () => ({}),
    'disk.remove': () => ({}),
    'volume.attach': params => this.#attachDevice(params),
    'volume.detach': ({ volume }) => {
      const { id, generation } = this.#findVolume(volume)
      this.#commit({ type: 'detach', volume: id, peer: this.selfId!, generation })
      return {}
    },
    'export.create': params => this.#createExport(params),
    'export.delete': ({ export_id }) => {
      this.#commit({ type: 'delete_export', export: export_id })
      return {}
    },
    'volume.bench': ({ seconds }) => ({
      requests: 2_000,
      elapsed_us: seconds * 1e6,
      p50_us: 400,
      p99_us: 12_000,
      p999_us: 13_000,
      max_us: 13_500,
    }),
    'volume.scrub': ({ volume }) => {
      this.#commit({ type: 'request_scrub', volume: this.#findVolume(volume).id })
      return { scrub: this.state!.scrubs.at(-1)!.id }
    },
    'volume.rows': () => ({ blocks: 0, rows: 0 }),
    'volume.stacks': () => ({ blocks: 0, visible: [], complete: [] }),
    'volume.usage': () => ({ written_bytes: { 1: 8192 } }),
    'volume.usages': ({ volumes }) => {
      const disks: Record<string, Record<number, [number, number]>> = {}
      const usageOf =
        this.overrides.get('volume.usage') ?? (this.#handlers['volume.usage'] as Handler)
      for (const volume of volumes) {
        const { written_bytes, compression } = usageOf({
          volume,
        }) as DataMethods['volume.usage']['result']
        for (const [disk, bytes] of Object.entries(written_bytes))
          disks[disk] = {
            ...disks[disk],
            [volume]: [bytes, compression?.[Number(disk)]?.saved_bytes ?? 0],
          }
      }
      return { disks }
    },
    'policy.usage': () => ({ disks: { 1: { 1: 8192 } } }),
    'store.usage': () => ({ disks: {} }),
    'device.stuck': () => [],
    'device.fail': () => ({}),
    'device.list': () =>
      (this.state ? attachedOn(this.state, this.selfId) : []).map(volume => ({
        volume_id: volume.id,
        volume: volume.name,
        path: `/dev/ublkb${volume.id}`,
        kind: attachmentOn(volume, this.selfId)!.via,
        exported: this.state!.exports.some(one => one.volume === volume.id),
        state: 'active',
        reason: null,
        head_epoch: 1,
        generation: volume.generation,
        clients: 0,
      })),
    'status.get': () => makeDataStatus(),
    'counters.get': () => ({ volumes: [], others: [], disks: [] }),
    'metrics.get': () => ({ text: 'shoal_pretend 1\n' }),
    'slow.list': () => [],
    shutdown: () => ({}),
  }

  #requireState(): ClusterState {
    if (this.state) return this.state
    throw new PretendError('not_found', 'no cluster')
  }

  #findVolume(name: string): VolumeRecord {
    const { volumes, readers } = this.#requireState()
    const usable = [
      ...volumes.filter(isActive),
      ...readers.filter(one => one.reader === this.selfId),
    ]
    const volume = usable.find(one => one.name === name)
    if (!volume) throw new PretendError('not_found', `no volume ${name}`)
    return volume
  }

  /** Applies a command on behalf of a request, and turns a rejection into an error reply. */
  #commit(command: Command): Applied {
    const outcome = this.apply(command)
    if ('applied' in outcome) return outcome.applied
    throw new PretendError('conflict', outcome.rejected.message, outcome.rejected)
  }

  #attach({ id, attachments: [attachment] }: VolumeRecord, via: Via, takeover: boolean): void {
    const fenced = takeover && attachment ? attachment.generation : null
    const how = { via, read_only: false, queues: 0, takeover: fenced }
    this.#commit({ type: 'attach', volume: id, peer: this.selfId!, ...how })
  }

  #attachDevice({ volume: name, takeover }: AttachParams): AttachedDevice {
    const volume = this.#findVolume(name)
    const isHeldElsewhere =
      !volume.shared && volume.attachments.some(one => one.peer !== this.selfId)
    // A conflicting attachment is reported first, so that tests of it need no kernel driver.
    if (!this.hasKernel && (takeover || !isHeldElsewhere))
      throw new PretendError('unsupported', 'this kernel has neither ublk nor nbd')
    this.#attach(volume, 'ublk', takeover)
    const { generation } = this.#findVolume(name)
    return { device: `/dev/ublkb${volume.id}`, kind: 'ublk', generation }
  }

  #createExport({ volume: name, kind, socket, takeover }: CreateExportParams): CreatedExport {
    const [volume, peer, path] = [this.#findVolume(name), this.selfId!, socket!]
    if (takeover && !attachmentOn(volume, peer)) this.#attach(volume, 'export', true)
    const applied = this.#commit({
      type: 'create_export',
      volume: volume.id,
      peer,
      endpoint: { type: kind === 'nbd' ? 'nbd_unix' : 'vhost_user', path },
      owner: { type: 'operator' },
    })
    if (applied.type !== 'export') throw new Error(`unexpected outcome ${applied.type}`)
    // The control process sets the permissions of an export's own socket.
    if (!path.endsWith('/nbd.sock')) {
      mkdirSync(dirname(path), { recursive: true })
      writeFileSync(path, '')
    }
    return { export_id: applied.export, socket: path }
  }
}
