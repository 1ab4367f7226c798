import { Args, Flags } from '@oclif/core'
import type { ApiClient } from '../../api/client.ts'
import type { Reply } from '../../api/contract.ts'
import { ShoalCommand } from '../../cli/base-command.ts'
import { followTask } from '../../cli/follow-task.ts'
import { formatRanges } from '../../cli/format/sites.ts'
import { parseBackupName, parseLimit } from '../../cli/parse/site-flags.ts'
import { parsePositiveDuration } from '../../common/duration.ts'
import { ShoalError } from '../../common/errors.ts'
import { formatSize } from '../../common/units.ts'

type Backup = Reply<'backup.list'>[number]
type Result = Omit<Reply<'backup.verify'>, 'earlier'>

/** The most backups that one API call verifies. */
const batchMax = 1_000

export default class BackupVerify extends ShoalCommand {
  static override summary = 'Read and check backups, now or periodically'
  static override description =
    'The command downloads every object that a restore would need, and checks its ' +
    'authentication and its checksums. It fails if one is missing or damaged. The damage is ' +
    'recorded, and the next backup starts a new chain. With --every, the cluster does this for ' +
    'a whole target in the background.\n\n' +
    'With --restore, the newest backup of a volume is restored into a scratch volume, whose ' +
    'digest must equal that of the snapshot from which the backup was taken.'
  static override examples = [
    '<%= config.bin %> backup verify offsite/db0',
    '<%= config.bin %> backup verify offsite/db0 --restore',
    '<%= config.bin %> backup verify offsite --every 7d --limit 20MiB',
  ]
  static override args = {
    backup: Args.string({
      required: true,
      description: 'TARGET or TARGET/VOLUME for all of its backups, or TARGET/VOLUME@SNAPSHOT',
    }),
  }
  static override flags = {
    every: Flags.string({
      description: 'verify the target in the background at this interval; "never" ends that',
      helpValue: 'DURATION',
    }),
    limit: Flags.string({
      description: 'highest rate per second of the periodic verification (default: 50MiB)',
      helpValue: 'SIZE',
      dependsOn: ['every'],
    }),
    restore: Flags.boolean({ description: 'test a restore of the newest backup', default: false }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(BackupVerify)
    const api = this.client(flags)
    if (flags.every === undefined) {
      return flags.restore
        ? this.#testRestore(api, args.backup, flags.json)
        : this.#verify(api, args.backup, flags.json)
    }
    const [name, volume] = args.backup.split('/') as [string, string?]
    if (volume !== undefined) {
      throw new ShoalError('usage', '--every applies to a whole target', {
        next: `shoal backup verify ${name} --every ${flags.every}`,
      })
    }
    const every_ms = flags.every === 'never' ? null : parsePositiveDuration(flags.every)
    const body = { every_ms, limit: parseLimit(flags.limit), restores: flags.restore }
    await api.call('backup_target.verify', { params: { name }, body })
    const { verifications } = await api.call('backup.status')
    const start = verifications.find(one => one.target === name)?.next_at ?? 'now'
    this.print(flags.json, { target: name, every_ms }, () =>
      every_ms === null
        ? `ended the periodic verification of ${name}`
        : `verifying ${name} every ${flags.every}, starting ${start}: shoal backup status`,
    )
  }

  async #testRestore(api: ApiClient, name: string, isJson: boolean): Promise<void> {
    const { target, volume, snapshot } = parseBackupName(name)
    if (snapshot !== null) {
      throw new ShoalError('usage', 'only the newest backup still has a snapshot to compare with', {
        next: `shoal backup verify ${target}/${volume} --restore`,
      })
    }
    const test = await api.call('backup.test_restore', { body: { target, volume } })
    const options = { label: `test restore of ${volume}`, stopsAtFault: true }
    await followTask(api, test.task, isJson ? null : text => this.note(text), options)
    const all = await api.call('backup.list', { params: { name: target }, query: { volume } })
    const backup = all.find(one => one.name === test.backup)
    this.print(isJson, backup, () => `${test.backup} restores to the content of its snapshot`)
  }

  async #verify(api: ApiClient, name: string, isJson: boolean): Promise<void> {
    const { target, volume, snapshot } = /[/@]/.test(name)
      ? parseBackupName(name)
      : { target: name, volume: undefined, snapshot: null }
    const all = await api.call('backup.list', { params: { name: target }, query: { volume } })
    const end = all.find(one => one.snapshot === snapshot)
    const wanted = all.filter(
      one => snapshot === null || (one.chain === end?.chain && one.sequence <= end.sequence),
    )
    if (wanted.length === 0)
      throw new ShoalError(
        'not_found',
        volume ? `there is no backup ${name}` : `${target} has no backups`,
        {
          next: `list the backups: shoal backup list ${target}`,
        },
      )
    const results = []
    // The volume of each chain in which damage has been found.
    const broken = new Map<string, string>()
    for await (const [backup, found] of verifyAll(api, wanted)) {
      const chain = `${backup.volume}/${backup.chain}`
      if (!found.ok || !found.base_listed) broken.set(chain, backup.volume)
      const restorable = !broken.has(chain)
      results.push({ ...found, restorable })
      const fault = found.ok
        ? 'builds on a damaged backup'
        : `damaged: ${formatRanges(found.damaged) || (found.manifest_ok ? 'its content' : 'its manifest')}`
      const doubt = backup.state === 'unconfirmed' ? ', but unconfirmed' : ''
      if (!isJson)
        this.print(
          false,
          null,
          () => `${found.name}  ${restorable ? `ok, ${formatSize(found.bytes)}${doubt}` : fault}`,
        )
    }
    if (isJson) this.print(true, results, () => '')
    if (broken.size === 0) return
    throw new ShoalError(
      'would_lose_data',
      `${results.filter(one => !one.restorable).length} of ${results.length} backups cannot be restored completely`,
      {
        next: `take a new one: shoal backup create ${[...broken.values()][0]} --to ${target} --full`,
      },
    )
  }
}

/** Yields the result for each backup. Those of one volume share a task, which outlives the command. */
async function* verifyAll(api: ApiClient, backups: Backup[]): AsyncGenerator<[Backup, Result]> {
  for (const batch of batchesOf(backups)) {
    const { target, volume, snapshot } = batch.at(-1)!
    const names = batch.slice(0, -1).map(one => one.snapshot)
    const body = { target, volume, snapshot, ...(names.length > 0 && { earlier: names }) }
    const { earlier = [], task: _, ...last } = await api.call('backup.verify', { body })
    for (const [at, result] of [...earlier, last].entries()) yield [batch[at]!, result]
  }
}

function batchesOf(backups: Backup[]): Backup[][] {
  const batches: Backup[][] = []
  for (const backup of backups) {
    const batch = batches.at(-1) ?? []
    if (batch.length < batchMax && batch[0]?.volume === backup.volume) batch.push(backup)
    else batches.push([backup])
  }
  return batches
}
