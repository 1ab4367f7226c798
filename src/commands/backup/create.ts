import { Args, Flags } from '@oclif/core'
import type { ApiClient } from '../../api/client.ts'
import type { Contract } from '../../api/contract.ts'
import { ShoalCommand } from '../../cli/base-command.ts'
import { followTask } from '../../cli/follow-task.ts'
import { decryptFlag } from '../../cli/parse/encryption-flags.ts'
import { limitFlag, parseLimit, targetFlag } from '../../cli/parse/site-flags.ts'
import { ShoalError } from '../../common/errors.ts'

export default class BackupCreate extends ShoalCommand {
  static override summary = 'Back volumes up now'
  static override description =
    'The cluster takes a snapshot, and uploads what has changed since the previous backup to ' +
    'this target. It keeps that snapshot as the base of the next one. The backup continues in ' +
    'the background, and resumes after any failure.\n\n' +
    'Several volumes form a group: their snapshots are taken at one instant, all or none, and ' +
    '"shoal backup restore --group" restores them together.'
  static override examples = [
    '<%= config.bin %> backup create db0 --to offsite --wait',
    '<%= config.bin %> backup create data wal --to offsite --freeze',
  ]
  static override strict = false
  static override args = {
    volume: Args.string({ required: true, description: 'volume name; may be repeated' }),
  }
  static override flags = {
    decrypt: decryptFlag,
    to: targetFlag,
    full: Flags.boolean({
      description: 'upload all data, as the start of a new chain',
      default: false,
    }),
    freeze: Flags.boolean({
      description:
        'freeze the file systems meanwhile; they must be on this peer or in one of its guests',
      default: false,
    }),
    limit: limitFlag,
    wait: Flags.boolean({
      char: 'w',
      description: 'wait until the backup is complete',
      default: false,
    }),
  }

  async run(): Promise<void> {
    const { args, argv, flags } = await this.parse(BackupCreate)
    const api = this.client(flags)
    const { volume } = args
    const { to: target, full, decrypt, freeze } = flags
    const options = { target, full, decrypt, limit: parseLimit(flags.limit) }
    if (!flags.json) await this.#noteEarlier(api, argv as string[], target)
    if (argv.length > 1 || freeze)
      return this.#createGroup(api, { volumes: argv as string[], freeze, ...options }, flags)
    const asked = await api.call('backup.create', { body: { volume, ...options } })
    if (!flags.wait)
      return this.print(
        flags.json,
        asked,
        () => `backing up ${volume}: shoal task show ${asked.task}`,
      )
    const snapshot = await this.#follow(api, asked.task, [volume], flags.json)
    const { backups } = await api.call('backup.status')
    const job = backups.find(one => one.volume === volume && one.target === target)
    this.print(flags.json, job, () => `created backup ${target}/${volume}@${snapshot}`)
  }

  /** Waits for the task of a backup, and returns the name of its snapshot. */
  async #follow(api: ApiClient, task: string | undefined, volumes: string[], isQuiet: boolean) {
    const options = { label: `backup of ${volumes.join(', ')}`, stopsAtFault: true }
    const { result } = await followTask(
      api,
      task,
      isQuiet ? null : text => this.note(text),
      options,
    )
    return result!.snapshot as string
  }

  /** Names the volumes whose new backup has to wait for an unfinished one. */
  async #noteEarlier(api: ApiClient, volumes: string[], target: string): Promise<void> {
    const { backups } = await api.call('backup.status')
    for (const job of backups) {
      if (job.target !== target || !volumes.includes(job.volume)) continue
      if (job.state === 'idle' || job.state === 'suspended') continue
      this.note(`an earlier backup of ${job.volume} is unfinished, and is uploaded first`)
    }
  }

  async #createGroup(
    api: ApiClient,
    body: Contract['backup.create_group']['body'],
    { wait, json }: { wait: boolean; json: boolean },
  ): Promise<void> {
    const { volumes, target } = body
    const { snapshot, task } = await api.call('backup.create_group', { body })
    const result = { snapshot, backups: volumes.map(volume => `${target}/${volume}@${snapshot}`) }
    if (!wait)
      return this.print(
        json,
        { ...result, task },
        () => `backing up ${volumes.join(', ')}: shoal task show ${task}`,
      )
    await this.#follow(api, task, volumes, json)
    await requireGroup(api, volumes, target, snapshot)
    this.print(json, result, () => result.backups.map(one => `created backup ${one}`).join('\n'))
  }
}

/** A member that loses its snapshot is backed up with a later one, and so leaves its group. */
async function requireGroup(api: ApiClient, volumes: string[], target: string, snapshot: string) {
  const { backups } = await api.call('backup.status')
  for (const volume of volumes) {
    const job = backups.find(one => one.volume === volume && one.target === target)
    if (job?.last?.snapshot === snapshot) continue
    // Another backup may have followed it.
    const all = await api.call('backup.list', { params: { name: target }, query: { volume } })
    if (all.some(one => one.snapshot === snapshot)) continue
    throw new ShoalError(
      'conflict',
      `the backup of ${volume} has started over, without its group`,
      {
        next: 'repeat the command',
      },
    )
  }
}
