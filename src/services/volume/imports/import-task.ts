// The task that imports an image from a URL or from an upload (docs/internals/imports.md).

import { rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import type { Clock } from '../../../common/clock.ts'
import { ShoalError, toShoalError } from '../../../common/errors.ts'
import { checksumLabel, imageOrigin, importLabel, originLabel } from '../../../common/labels.ts'
import { exists } from '../../../common/os/exists.ts'
import type { Random } from '../../../common/random.ts'
import {
  type ImportSettings,
  partialName,
  refuseOtherImport,
  volumeSizeFor,
} from '../../../common/unfinished-imports.ts'
import { urlOrigin } from '../../../common/url-origin.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { Command } from '../../../data/command.ts'
import { type ClusterState, isActive, type VolumeRecord } from '../../../data/state.ts'
import { volumeNamed } from '../../../data/state-delta.ts'
import { ImageCopy } from '../../../images/copy.ts'
import type { Image } from '../../../images/image.ts'
import { importWarnings } from '../../../images/partition-table.ts'
import { ImageReader, type ReaderOrder } from '../../../images/reader.ts'
import { parseChecksum } from '../../../images/staging.ts'
import { native, unwrap } from '../../../native.ts'
import { projectLookup } from '../../../state/documents/projects.ts'
import { canonicalName } from '../../../state/exports/held-names.ts'
import { isTransferExport } from '../../../state/exports/transfer-exports.ts'
import { newKey } from '../../../state/keys.ts'
import { exportsOfVolume, volumeWithId } from '../../../state/lookups.ts'
import { checkProjects, excessOf } from '../../cluster/projects/limits.ts'
import type { RunningTask, TaskKind } from '../../tasks/task-kind.ts'
import { completeImport, snapshotImport } from '../transfers/partial-volume.ts'
import type { Sessions } from '../transfers/sessions.ts'
import { choosePolicy, refuseTaken, type Volumes } from '../volumes.ts'
import type { RecordedAccess } from './access.ts'
import type { Placement, Workspace, Workspaces } from './workspaces.ts'

/** The attempts of a copy, which a restart of the data process interrupts. */
const copiesMax = 3
/** The most warnings and omissions that an outcome lists, and the length of each in characters. */
const remarks = { countMax: 20, lengthMax: 300 }

/** The data of an import's record. */
export interface Import extends ImportSettings, Placement, RecordedAccess {
  snapshot?: string | undefined
  is_upload: boolean
  format?: string | undefined
  checksum?: string | undefined
  force: boolean
  verify: boolean
  /** The largest temporary file, in bytes. */
  bytes_max: number | null
  /** The ID of the volume, once the task has noted it. */
  volume_id?: number
  /** Set before the task creates the volume. An undo leaves any earlier one alone until then. */
  creates?: boolean
  report?: Record<string, unknown>
}

/** Dependencies of the task. */
export interface ImportContext {
  cluster: ClusterPort
  clock: Clock
  random: Random
  sessions: Sessions
  volumes: Pick<Volumes, 'create' | 'show'>
  workspaces: Workspaces
  /** The path of this peer's NBD socket. */
  socketPath: string
}

type Task = RunningTask<Import>

/** Returns the kind of task that imports an image. */
export function importTask(context: ImportContext): TaskKind<Import> {
  const { cluster, workspaces } = context
  return {
    name: 'import',
    steps: [
      {
        title: 'reading the image',
        check: checkCreation,
        probe: ({ encrypt }) => newKey(cluster, encrypt),
        run: task => copyImage(context, task),
        undo: async ({ id, data }) => {
          await cluster.change(state => deletionOf(state, data))
          await workspaces.remove(id)
        },
      },
      {
        title: 'taking the snapshot',
        check: checkSnapshot,
        run: async ({ id, data }) => {
          await workspaces.remove(id)
          if (data.snapshot === undefined) return
          await snapshotImport(context, requireVolume(await cluster.state(), data), data.snapshot)
        },
      },
      {
        title: 'naming the volume',
        check: (state, { volume }) => refuseTaken(state, volume),
        run: task =>
          cluster.change(state => {
            const volume = requireVolume(state, task.data)
            const commands = [...releaseOf(state, volume), ...completeImport(state, volume)]
            return [...commands, ...recordSource(volume, task.data), ...task.complete(state)]
          }),
      },
    ],
    cancellation: (_, { volume }) => `the incomplete volume ${partialName(volume)} is deleted`,
    result: ({ volume, volume_id, report }) => ({ volume, volume_id, ...report }),
    tidy: ids => workspaces.tidy(ids),
  }
}

/** The size is known only later, so this checks the policy, and the other limits of a project. */
function checkCreation(state: ClusterState, { volume, policy: wanted, block_size }: Import): void {
  const name = partialName(volume)
  const policy = choosePolicy(state, wanted, name).id
  // The volume of an interrupted import counts already.
  if (volumeNamed(state, name)) return
  const size_bytes = block_size
  checkProjects(state, { type: 'create_volume', labels: {}, name, size_bytes, block_size, policy })
}

function checkSnapshot(state: ClusterState, { volume, snapshot }: Import): void {
  const project = snapshot === undefined ? undefined : projectLookup(state)(volume)
  if (!project || volumeNamed(state, partialName(volume))) return
  const excess = excessOf(state, project, { size: 0, volumes: 0, snapshots: 1 })
  if (excess) throw excess
}

async function copyImage(context: ImportContext, task: Task): Promise<void> {
  const { cluster, workspaces } = context
  const { data, signal } = task
  const workspace = await workspaces.open(task.id, data)
  const reader = new ImageReader(await orderFor(context, task, workspace))
  // This also ends a running copy.
  signal.addEventListener('abort', () => void reader.close())
  try {
    signal.throwIfAborted()
    const place = { title: data.source, socket: join(workspace.dir, 'disk.sock') }
    const image = await reader.open(place, ({ label, done, total }) =>
      task.report({ message: label.slice(0, 20), done: +done, total: +total, unit: 'bytes' }),
    )
    const { volume, resumed } = await prepareVolume(context, task, image)
    await fill(context, task, { image, volume, resumed })
    const brief = (texts: string[]) =>
      texts.slice(0, remarks.countMax).map(one => one.slice(0, remarks.lengthMax))
    const report = {
      format: image.sourceFormat,
      verified: data.verify,
      resumed,
      omitted: brief(image.omissions),
      warnings: brief(importWarnings(image, data.block_size)),
    }
    await cluster.change(state => task.complete(state, { report }))
  } finally {
    await reader.close()
  }
}

async function orderFor(
  { workspaces }: ImportContext,
  { id, data }: Task,
  { dir, files, user }: Workspace,
): Promise<Omit<ReaderOrder, 'socket'>> {
  const secrets = await workspaces.secrets(id)
  const source = data.is_upload ? data.source : (secrets?.url ?? data.source)
  if ((data.has_secrets && !secrets) || (data.is_upload && !(await exists(join(files, source))))) {
    throw new ShoalError('io', `the import of ${data.volume} has lost its source`, {
      why: `only the peer that had begun it had the ${data.is_upload ? 'image' : 'secret of the URL or of its proxy'}`,
      next: 'start the import again',
    })
  }
  const { proxy, ca } = { ...data, ...secrets }
  const environment: Record<string, string> = proxy
    ? { http_proxy: proxy, https_proxy: proxy, no_proxy: '', NO_PROXY: '' }
    : {}
  if (ca !== undefined) {
    environment.CURL_CA_BUNDLE = join(dir, 'ca.pem')
    await rm(environment.CURL_CA_BUNDLE, { force: true })
    await writeFile(environment.CURL_CA_BUNDLE, ca, { mode: 0o644 })
  }
  const { format, checksum, force: isForced, bytes_max: bytesMax } = data
  return { source, format, checksum, isForced, bytesMax, environment, user, dir: files }
}

/** Creates the volume, unless an earlier attempt or an interrupted local import has. */
async function prepareVolume({ cluster, volumes }: ImportContext, task: Task, image: Image) {
  const { data } = task
  const name = partialName(data.volume)
  const state = await cluster.state()
  const earlier =
    data.volume_id === undefined ? volumeNamed(state, name) : requireVolume(state, data)
  if (earlier) refuseOtherImport(await volumes.show(earlier.name, false), image.size, data)
  else await cluster.change(now => task.note(now, { creates: true }))
  const { policy, block_size, encrypt } = data
  const size = volumeSizeFor(image.size, block_size)
  const labels = { [importLabel]: data.volume }
  const { id } =
    earlier ?? (await volumes.create({ name, size, policy, block_size, encrypt, labels }))
  await cluster.change(now => {
    const volume = requireVolume(now, { ...data, volume_id: id })
    const isOwn = data.creates || data.volume_id !== undefined || !earlier
    // An export of the task's own volume is left from an earlier attempt, perhaps on another peer.
    if (isOwn) return [...releaseOf(now, volume), task.note(now, { volume_id: id })]
    if (volume.attachments.length === 0) return task.note(now, { volume_id: id })
    throw new ShoalError('busy', `another command is importing ${data.volume}`, {
      next: 'wait until it has ended, or interrupt it',
    })
  })
  return { volume: { id, name: earlier?.name ?? name }, resumed: earlier !== undefined }
}

async function fill(
  { sessions, socketPath }: ImportContext,
  { data, signal, report }: Task,
  work: { image: Image; volume: Pick<VolumeRecord, 'id' | 'name'>; resumed: boolean },
): Promise<void> {
  const { image, volume } = work
  const target = { socket: socketPath, name: canonicalName(volume) }
  const copy = new ImageCopy(image, target, message => ({
    update: (done, total) => report({ message, done, total: total ?? 0, unit: 'bytes' }),
  }))
  const attempt = async (transfer: string, isEmpty: boolean) => {
    await sessions.export(transfer, volume.id)
    // Unlike QEMU, the addon waits until the data process has published the export.
    const probe = new (native().Transfer)()
    unwrap(await probe.measure(target, null, 0).finally(() => probe.close()))
    await (isEmpty ? copy.fill() : copy.resume())
    if (data.verify) await copy.verify()
  }
  for (let count = 1; ; count++) {
    try {
      return await sessions.run(signal, id => attempt(id, count === 1 && !work.resumed))
    } catch (thrown) {
      if (signal.aborted || toShoalError(thrown).code !== 'io' || count === copiesMax) throw thrown
    }
  }
}

/** Returns the volume of an import while it exists and is marked. */
function findVolume(state: ClusterState, data: Import): VolumeRecord | undefined {
  const { volume_id: id, creates } = data
  const created = creates ? volumeNamed(state, partialName(data.volume)) : undefined
  const found = id === undefined ? created : volumeWithId(state, id)
  return found && isActive(found) && found.labels[importLabel] === data.volume ? found : undefined
}

function requireVolume(state: ClusterState, data: Import): VolumeRecord {
  const volume = findVolume(state, data)
  if (volume) return volume
  throw new ShoalError('conflict', `${partialName(data.volume)} was deleted during its import`)
}

function recordSource({ id }: VolumeRecord, { checksum, source, is_upload }: Import): Command[] {
  const changes = {
    ...(checksum !== undefined && { [checksumLabel]: parseChecksum(checksum).hex }),
    [originLabel]: is_upload ? imageOrigin : urlOrigin(source),
  }
  return [{ type: 'set_labels', volume: id, snapshot: null, changes }]
}

function releaseOf(state: ClusterState, { id }: VolumeRecord): Command[] {
  const transfers = exportsOfVolume(state, id).filter(isTransferExport)
  return transfers.map(one => ({ type: 'delete_export', export: one.id }))
}

function deletionOf(state: ClusterState, data: Import): Command[] {
  const volume = findVolume(state, data)
  if (!volume) return []
  const unprotect = { type: 'set_protected', volume: volume.id, protected: false } as const
  return [...releaseOf(state, volume), unprotect, { type: 'delete_volume', volume: volume.id }]
}
