import { dirname, resolve } from 'node:path'
import { Args, Flags } from '@oclif/core'
import type { ApiClient } from '../api/client.ts'
import type { Contract, Reply } from '../api/contract.ts'
import { ShoalCommand } from '../cli/base-command.ts'
import { type ChangeValues, changeFlags, parseRate } from '../cli/change-command.ts'
import { followTask } from '../cli/follow-task.ts'
import { formatForecast } from '../cli/format/placement.ts'
import { hasCode } from '../cli/repeatable.ts'
import { parseFile } from '../clients/apply/file.ts'
import { isSingle } from '../clients/apply/kind.ts'
import { kinds } from '../clients/apply/kinds/index.ts'
import { ShoalError } from '../common/errors.ts'
import { exitCode } from '../common/exit-code.ts'
import { readStandardInput, readTextFile } from '../common/os/bounded-input.ts'

type Request = Contract['cluster_file.apply']['body']
type Plan = Reply<'cluster_file.plan'>

export default class Apply extends ShoalCommand {
  static override summary = 'Make the configuration of the cluster match a file'
  static override description =
    'The file is TOML or JSON, as shoal cluster dump prints it. Objects and keys that it omits ' +
    'stay as they are, and a volume that is larger than its size stays so. The cluster checks ' +
    'the whole file first, and then makes the changes as a task, which continues if you interrupt ' +
    'the command. The task stops at the first change that is refused. The command can be ' +
    'repeated, and waits while another file is being applied.\n\n' +
    'Nothing is deleted without --prune, which spares the volumes of drivers. ' +
    'A change that loses data or redundancy, such as a ' +
    'shorter retention or the deletion of a volume, must be confirmed with the name of the cluster. ' +
    'So must a change of policies or thick volumes that worsens existing volumes.'
  static override examples = [
    '<%= config.bin %> apply cluster.toml --dry-run',
    '<%= config.bin %> apply cluster.toml --check',
    '<%= config.bin %> apply cluster.toml --prune iscsi_export,host',
    '<%= config.bin %> apply cluster.toml --prune volume --confirm prod',
  ]
  static override args = {
    file: Args.string({
      required: true,
      description: 'the file, or - for standard input',
    }),
  }
  static override flags = {
    ...changeFlags,
    check: Flags.boolean({
      description: 'like --dry-run, but exit with 10 if the cluster differs from the file',
    }),
    prune: Flags.string({
      description: 'delete the objects of this section that the file omits; may be repeated',
      helpValue: 'SECTION',
      options: kinds.filter(kind => !isSingle(kind)).map(kind => kind.section),
      multiple: true,
      multipleNonGreedy: true,
      delimiter: ',',
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(Apply)
    const api = this.client(flags)
    const file = args.file === '-' ? await readStandardInput('document') : read(args.file)
    const body = { file, ...attachmentsOf(file, dirname(args.file)), prune: flags.prune }
    if (!flags['dry-run'] && !flags.check) return this.#apply(api, body, flags)
    const bytes_per_second = parseRate(flags.rate)
    const plan = await api.call('cluster_file.plan', { body: { ...body, bytes_per_second } })
    this.#preview(plan, flags.json)
    if (flags.check && plan.changes.length > 0) process.exitCode = exitCode.degraded
  }

  #preview(plan: Plan, isJson: boolean): void {
    const { changes, forecast } = plan
    for (const line of notesOf(plan)) this.note(line)
    for (const { risk } of changes) if (risk) this.note(`needs a confirmation: this would ${risk}`)
    const result = { changed: changes.length > 0, dry_run: true, changes, forecast }
    const parts = [changes.map(one => one.text).join('\n'), forecast && formatForecast(forecast)]
    this.print(isJson, result, () => parts.filter(Boolean).join('\n\n'))
    if (result.changed) this.note('dry run: nothing was changed')
  }

  async #apply(api: ApiClient, body: Request, flags: ChangeValues): Promise<void> {
    const { changes, task: id } = await this.#start(api, body, flags)
    const printMade = (count: unknown) => {
      if (!flags.json) for (const { text } of changes.slice(0, Number(count))) this.log(text)
    }
    if (id === undefined)
      return this.print(flags.json, { changed: false, dry_run: false, changes }, () => '')
    await followTask(api, id, text => this.note(text)).catch(async thrown => {
      const { result } = await api.call('task.show', { params: { id } })
      const { made = 0, total, unfinished } = result ?? {}
      printMade(made)
      if (total)
        this.note(`${made} of ${total} changes were made; apply the file again to continue`)
      if (unfinished) this.note(`it has stopped within the next one: ${unfinished}`)
      throw thrown
    })
    printMade(changes.length)
    this.print(flags.json, { changed: true, dry_run: false, changes, task: id }, () => '')
  }

  /** Sends the file until the cluster accepts it. That may need a confirmation, or the end of another run. */
  async #start(api: ApiClient, body: Request, flags: ChangeValues): Promise<Plan> {
    try {
      const plan = await api.call('cluster_file.apply', { body })
      if (!body.risks) for (const line of notesOf(plan)) this.note(line)
      return plan
    } catch (thrown) {
      if (hasCode(thrown, 'busy') && typeof thrown.data?.task === 'string') {
        this.note(`waiting, because ${thrown.message}`)
        await followTask(api, thrown.data.task, null).catch(() => undefined)
        return this.#start(api, body, flags)
      }
      if (!hasCode(thrown, 'confirmation_required')) throw thrown
      const { risks, confirm, notes } = thrown.data as Pick<Plan, 'risks' | 'confirm' | 'notes'>
      for (const line of notes) this.note(line)
      await this.confirmDestructive(risks.join('; '), confirm!, flags)
      return this.#start(api, { ...body, risks, confirm: confirm! }, flags)
    }
  }
}

function notesOf({ notes, changes }: Plan): string[] {
  return [...notes, ...changes.flatMap(one => one.note ?? [])]
}

/**
 * Reads the files that a cluster file names, and the credentials in the environment if a bucket needs them.
 * The cluster does not choose which files it gets.
 */
function attachmentsOf(file: string, dir: string): Pick<Request, 'files' | 'credentials'> {
  const entries = [...parseFile(file).values()].flat()
  const paths = entries.flatMap(entry =>
    Object.entries(entry).flatMap(([key, path]) => (key.endsWith('_file') ? String(path) : [])),
  )
  const files = Object.fromEntries(paths.map(path => [path, read(resolve(dir, path))]))
  const needsCredentials = entries.some(
    one => String(one.url).startsWith('s3:') && !one.credentials_file && !one.peer_credentials,
  )
  const lines = ['AWS_ACCESS_KEY_ID', 'AWS_SECRET_ACCESS_KEY', 'AWS_SESSION_TOKEN'].map(
    name => `${name} = ${process.env[name] ?? ''}`,
  )
  return { files, ...(needsCredentials && { credentials: ['[default]', ...lines].join('\n') }) }
}

function read(path: string): string {
  try {
    return readTextFile(path, 'document')
  } catch (thrown) {
    if (thrown instanceof ShoalError) throw thrown
    throw new ShoalError('usage', `cannot read ${path}`, {
      why: (thrown as Error).message,
      next: 'check the path',
    })
  }
}
