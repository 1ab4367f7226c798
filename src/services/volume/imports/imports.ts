// Checks the requests to import an image from a URL or from an upload, and starts their tasks. The API
// routes call this service.

import { basename, join } from 'node:path'
import { ShoalError } from '../../../common/errors.ts'
import { checkName, checkNewVolumeName } from '../../../common/names.ts'
import type { Caller } from '../../../common/roles.ts'
import type { ImportSettings } from '../../../common/unfinished-imports.ts'
import type { ClusterState } from '../../../data/state.ts'
import type { Decision } from '../../../data/transaction.ts'
import { checkUrl, parseChecksum } from '../../../images/staging.ts'
import { projectLookup } from '../../../state/documents/projects.ts'
import { destinationsOf } from '../../../state/documents/task-destinations.ts'
import { type NewTask, newTaskId, startTask, tasksOfKind } from '../../../state/documents/tasks.ts'
import { probeSteps, type TaskKind } from '../../tasks/task-kind.ts'
import { splitAccess } from './access.ts'
import { type Import, type ImportContext, importTask } from './import-task.ts'
import { storeUpload } from './workspaces.ts'

/** The most unfinished imports of one project. Each needs room in a peer's temporary directory. */
const importsPerProjectMax = 4

/** What both kinds of request state. */
export interface NewImport extends ImportSettings {
  snapshot?: string | undefined
  format?: string | undefined
  checksum?: string | undefined
  force: boolean
  verify: boolean
  allow_unencrypted_files: boolean
}

/** What a request states about an upload. `file_name` is a hint at the format of the image. */
type NewUpload = NewImport & { file_name?: string | undefined }

/** What a request states about a download. */
export interface Download {
  url: string
  proxy?: string | undefined
  ca?: string | undefined
  temp_dir?: string | undefined
}

/** The reply to a request. `changed` is false if the same import was running already. */
export interface StartedImport {
  task: string
  changed: boolean
}

/** The import service. */
export class Imports {
  readonly kind: TaskKind<Import>
  readonly #context: ImportContext
  readonly #selfId: () => number | null
  /** The prefixes of the callers whose uploads are arriving. */
  readonly #uploads: Caller['prefix'][] = []

  constructor(context: ImportContext, selfId: () => number | null) {
    this.kind = importTask(context)
    this.#context = context
    this.#selfId = selfId
  }

  /**
   * Starts to import the image at a URL, unless that is being done.
   * @throws ShoalError `usage`; `exists`; `busy` if another image is being imported under the name.
   */
  async download(request: NewImport & Download, caller: Caller): Promise<StartedImport> {
    const { url, proxy, ca, temp_dir, ...wanted } = request
    checkUrl(url)
    const { recorded, local } = splitAccess({ url, proxy, ca })
    const data = { ...dataOf(wanted), ...recorded, temp_dir, is_upload: false }
    const { cluster, workspaces } = this.#context
    const task = await this.#plan(await cluster.state(), data, caller)
    const { id } = task
    return workspaces.prepare(id, async () => {
      if (local) await workspaces.saveSecrets(id, local)
      const started = await this.#start(task, caller)
      if (!started.changed) await workspaces.remove(id)
      return started
    })
  }

  /**
   * Stores an uploaded image on this peer, and starts to import it. The request is checked before any of the
   * image is read.
   * @throws ShoalError as `download` and `storeUpload` do.
   */
  async upload(
    request: NewUpload,
    image: AsyncIterable<Buffer>,
    caller: Caller,
  ): Promise<StartedImport> {
    const { workspaces } = this.#context
    const { state, task } = await this.#planUpload(request, caller)
    // Nothing may be awaited between this check and the note of the upload.
    this.#refuseTooMany(state, caller, this.#uploads)
    const { id, data } = task
    this.#uploads.push(caller.prefix)
    const receive = async () => {
      const { files, user } = await workspaces.open(id, data)
      await storeUpload(image, { path: join(files, data.source), user, bytesMax: data.bytes_max })
      return this.#start(task, caller)
    }
    return workspaces
      .prepare(id, receive)
      .finally(() => this.#uploads.splice(this.#uploads.indexOf(caller.prefix), 1))
  }

  /** Checks the request of an upload, and changes nothing. @throws ShoalError as `download` does. */
  async checkUpload(request: NewUpload, caller: Caller): Promise<void> {
    const { state } = await this.#planUpload(request, caller)
    this.#refuseTooMany(state, caller, this.#uploads)
  }

  async #planUpload({ file_name = 'image', ...wanted }: NewUpload, caller: Caller) {
    const state = await this.#context.cluster.state()
    const project = caller.prefix === null ? undefined : projectLookup(state)(caller.prefix)
    const source = `upload-${basename(file_name)
      .replace(/[^\w.-]/g, '_')
      .slice(-100)}`
    const bytes_max = project?.size_max ?? null
    const data = { ...dataOf(wanted), source, bytes_max, has_secrets: false, is_upload: true }
    const task = await this.#plan(state, data, caller)
    this.#decide(state, task, caller)
    return { state, task }
  }

  /** Returns the task of a request. `state` is that at its arrival. */
  async #plan(state: ClusterState, data: Import, { prefix }: Caller): Promise<NewTask<Import>> {
    await probeSteps(this.kind, data)
    return {
      id: newTaskId(`import-${data.volume}`),
      kind: this.kind,
      title: `the import of ${data.volume}`,
      data,
      peer: this.#selfId()!,
      prefix,
      destinations: destinationsOf(state, [data.volume]),
    }
  }

  #start(task: NewTask<Import>, caller: Caller): Promise<StartedImport> {
    return this.#context.cluster.change(state => this.#decide(state, task, caller))
  }

  /** Checks a request, and returns its transaction, which writes nothing if the same import is running. */
  #decide(state: ClusterState, task: NewTask<Import>, caller: Caller): Decision<StartedImport> {
    const { volume: name } = task.data
    const running = tasksOfKind<Import>(state, 'import').find(one => one.data.volume === name)
    if (running) {
      if (!running.ending && isSame(running.data, task.data))
        return { writes: [], reply: () => ({ task: running.id, changed: false }) }
      throw new ShoalError('busy', `another import of ${name} is running`, {
        next: `wait for it, or cancel it${caller.prefix === null ? `: shoal task cancel ${running.id}` : ''}`,
      })
    }
    const writes = startTask(state, task)
    this.#refuseTooMany(state, caller, [])
    return { writes, reply: () => ({ task: task.id, changed: true }) }
  }

  #refuseTooMany(state: ClusterState, { prefix }: Caller, uploads: Caller['prefix'][]): void {
    const project = prefix === null ? undefined : projectLookup(state)(prefix)
    if (!project) return
    const all = [...uploads, ...tasksOfKind(state, 'import').map(one => one.owner?.prefix)]
    if (all.filter(one => one?.startsWith(project.prefix)).length < importsPerProjectMax) return
    const message = `project ${project.name} already runs ${importsPerProjectMax} imports`
    throw new ShoalError('busy', message, { next: 'retry when one of them has ended' })
  }
}

function dataOf({ allow_unencrypted_files, ...wanted }: NewImport) {
  checkNewVolumeName(wanted.volume)
  if (wanted.snapshot !== undefined) checkName('snapshot', wanted.snapshot)
  if (wanted.checksum !== undefined) parseChecksum(wanted.checksum)
  const is_confidential = wanted.encrypt === true && !allow_unencrypted_files
  return { ...wanted, is_confidential, bytes_max: null }
}

/** Two uploads, and two URLs with a secret in their query, may differ in what no record shows. */
function isSame(running: Import, wanted: Import): boolean {
  const fields = ['source', 'policy', 'block_size', 'encrypt', 'snapshot', 'checksum'] as const
  const isComparable = (one: Import) => !one.is_upload && !one.has_secrets
  return [running, wanted].every(isComparable) && fields.every(key => running[key] === wanted[key])
}
