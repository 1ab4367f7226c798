import { Args, Flags } from '@oclif/core'
import type { ApiClient } from '../../api/client.ts'
import type { Contract, Reply } from '../../api/contract.ts'
import { confirmFlags, ShoalCommand } from '../../cli/base-command.ts'
import type { ConfirmValues } from '../../cli/confirm.ts'
import { followTask } from '../../cli/follow-task.ts'
import { formatRebuild } from '../../cli/format/cluster-restore.ts'
import { formatRanges } from '../../cli/format/sites.ts'
import { abbreviate } from '../../cli/format/snapshots.ts'
import { decryptFlag } from '../../cli/parse/encryption-flags.ts'
import { markSuffix, parseBackupName, suffixFlag } from '../../cli/parse/site-flags.ts'
import { parseKeep } from '../../cli/parse/snapshot-flags.ts'
import {
  failureOf,
  followRestores,
  type RestoreOptions,
  rowOf,
  type VolumeRestore,
} from '../../clients/restore/volumes.ts'
import { systemClock } from '../../common/clock.ts'
import { ShoalError } from '../../common/errors.ts'
import { parsePastTime } from '../../common/past-time.ts'
import { renderTable } from '../../common/text/table.ts'

export default class BackupRestore extends ShoalCommand {
  static override summary = 'Restore a backup into a new or an existing volume'
  static override description =
    'The volume can be used at once: what a client needs is fetched first. The restore continues in the ' +
    'background, and resumes after any outage. It is undone if the backup is damaged, unless the volume has been used. ' +
    'With --skip-damaged it passes over missing ' +
    'and damaged objects, and reports their ranges, which keep older data or zeros.\n\n' +
    'An existing volume must be detached. With --rollback, it gets the content of the backup, ' +
    'and its earlier content stays as a snapshot. VOLUME@NAME adds the backup as a new snapshot, ' +
    'and leaves the content as it is.\n\n' +
    'With --all, the newest backup of every volume in a target is restored under its own name. ' +
    'Volumes that exist are left alone, so repeating the command continues it. It fails for one ' +
    'that is neither the original nor restored from its backups. With --group, all ' +
    'volumes that were backed up at one instant with the named one are restored, by default ' +
    'from the newest backup that the target has of all of them.\n\n' +
    'With --cluster, a new cluster gets the configuration that a lost one has saved in the target, ' +
    'then its volumes, and the schedules and exports of each as soon as that is back. The command ' +
    'waits, but the rebuild also continues without it. It lists the objects that were skipped, such ' +
    'as those with a secret, and can be repeated. Without --take-over it is a rehearsal, which ' +
    'skips the backup schedules, mirrors, shares and services, and so leaves the old cluster alone.'
  static override examples = [
    '<%= config.bin %> backup restore offsite --cluster --dry-run',
    '<%= config.bin %> backup restore offsite --cluster --take-over --first db0,db0-log',
    '<%= config.bin %> backup restore offsite/db0 db0-restored --wait',
    '<%= config.bin %> backup restore offsite/db0@backup-20300131-020000-3fa8 db0-january',
    '<%= config.bin %> backup restore offsite/db0 db0 --rollback --at yesterday --wait',
    '<%= config.bin %> backup restore offsite/db0 db0@from-backup',
    '<%= config.bin %> backup restore offsite/db0 db0-look --on-demand --keep 1d',
    '<%= config.bin %> backup restore db0-look --resume',
    '<%= config.bin %> backup restore offsite/data --group --suffix -restored --wait',
    '<%= config.bin %> backup restore offsite --all --with-settings --wait',
  ]
  static override args = {
    backup: Args.string({
      required: true,
      description:
        'TARGET/VOLUME for its newest backup, TARGET/VOLUME@SNAPSHOT, TARGET with --all or --cluster, or a volume with --resume',
    }),
    name: Args.string({ description: 'name of the volume, or VOLUME@NAME for a new snapshot' }),
  }
  static override flags = {
    all: Flags.boolean({ description: 'restore every volume of the target', default: false }),
    cluster: Flags.boolean({
      description: 'rebuild a lost cluster: its configuration, volumes, schedules and exports',
      exclusive: ['group', 'rollback', 'suffix'],
    }),
    at: Flags.string({
      description:
        'use the newest backup of this time or earlier: "2030-01-31 14:00", 2030-01-31, yesterday, or an age such as 6h',
      helpValue: 'TIME',
      exclusive: ['cluster'],
    }),
    'dry-run': Flags.boolean({
      char: 'n',
      description: 'with --cluster, show what would be restored and how old it is',
      dependsOn: ['cluster'],
    }),
    'take-over': Flags.boolean({
      description:
        'with --cluster, declare it lost, and continue its backups, mirrors and addresses',
      dependsOn: ['cluster'],
    }),
    first: Flags.string({
      description: 'with --cluster, restore this volume before all others; may be repeated',
      helpValue: 'VOLUME',
      dependsOn: ['cluster'],
      multiple: true,
      multipleNonGreedy: true,
      delimiter: ',',
    }),
    ...confirmFlags,
    group: Flags.boolean({
      description: 'restore every volume of the group backup',
      exclusive: ['all'],
    }),
    rollback: Flags.boolean({
      description: 'replace the content of an existing volume, and keep that as a snapshot',
      exclusive: ['all'],
    }),
    suffix: suffixFlag,
    'from-cluster': Flags.string({
      description: 'with --all, --group or --cluster, use only the backups of this cluster',
      helpValue: 'NAME|ID',
    }),
    'with-settings': Flags.boolean({
      description: "also restore the volume's policy, options, limits, labels and schedules",
      default: false,
    }),
    encrypt: Flags.boolean({
      description: 'encrypt the new volume (default: if the original was encrypted)',
      exclusive: ['decrypt'],
    }),
    decrypt: decryptFlag,
    policy: Flags.string({
      description:
        'policy of the new volume (default: that of its project, or the policy named default)',
      helpValue: 'NAME',
    }),
    'skip-damaged': Flags.boolean({
      description: 'restore what is left of a damaged backup',
      default: false,
    }),
    'on-demand': Flags.boolean({
      description: 'fetch only what is used, so that the volume keeps depending on the backup',
      exclusive: ['all', 'group', 'cluster', 'resume'],
    }),
    keep: Flags.string({
      description: 'with --on-demand, purge the new volume after this time, unless it is in use',
      helpValue: 'DURATION',
      dependsOn: ['on-demand'],
    }),
    resume: Flags.boolean({
      description: 'fetch all that a volume which is restored on demand still lacks',
      exclusive: ['all', 'group', 'cluster', 'rollback', 'at', 'policy', 'encrypt', 'decrypt'],
    }),
    wait: Flags.boolean({
      char: 'w',
      description: 'wait until the restore is complete',
      default: false,
    }),
  }

  async run(): Promise<void> {
    this.argv = markSuffix(this.argv)
    const { args, flags } = await this.parse(BackupRestore)
    const api = this.client(flags)
    const { name } = args
    const options = {
      policy: flags.policy ?? null,
      encrypt: flags.decrypt ? false : flags.encrypt,
      skip_damaged: flags['skip-damaged'],
      ...(flags['with-settings'] && { with_settings: true }),
      ...(flags.rollback && { rollback: true }),
      ...(flags.at !== undefined && { at_ms: parsePastTime(flags.at, systemClock.nowMs()) }),
    }
    if (flags.resume) return this.#resume(api, args, options, flags)
    const cluster = flags['from-cluster'] ?? null
    const forEach = { ...options, suffix: flags.suffix ?? '' }
    if (flags.cluster && name === undefined && !args.backup.includes('/'))
      return this.#rebuild(api, { target: args.backup, cluster }, options, flags)
    if (flags.all && name === undefined && !args.backup.includes('/')) {
      const body = { target: args.backup, ...forEach, cluster }
      const { volumes } = await api.call('backup.restore_all', { body })
      return this.#report(api, args.backup, volumes, flags)
    }
    if (flags.group && name === undefined) {
      const body = { ...parseBackupName(args.backup), ...forEach, cluster }
      const restores = await api.call('backup.restore_group', { body })
      const started = restores.map(one => ({ ...rowOf(one), is_joint: true as const }))
      return this.#report(api, args.backup, started, flags)
    }
    if (
      flags.all ||
      flags.group ||
      flags.cluster ||
      (cluster ?? flags.suffix) !== undefined ||
      name === undefined
    ) {
      throw new ShoalError(
        'usage',
        'name a backup and a new volume, a backup and --group, or a target and --all or --cluster',
        {
          next: 'shoal backup restore TARGET/VOLUME NEW, or: shoal backup restore TARGET --all',
        },
      )
    }
    const demand = flags['on-demand'] && {
      on_demand: true,
      keep_ms: parseKeep(flags.keep) ?? undefined,
    }
    if (demand && flags.wait)
      throw new ShoalError('usage', 'a restore on demand has no end to wait for', {
        next: 'omit --wait, because the volume can be used at once',
      })
    const body = { ...parseBackupName(args.backup), name, ...options, ...demand }
    return this.#restoreOne(api, body, flags)
  }

  async #resume(
    api: ApiClient,
    { backup, name = backup }: { backup: string; name?: string | undefined },
    options: Pick<RestoreOptions, 'policy' | 'skip_damaged'>,
    flags: { wait: boolean; json: boolean },
  ): Promise<void> {
    const job = (await api.call('backup.status')).restores.find(one => one.volume === name)
    if (!job) return this.#keepComplete(api, name, flags.json)
    const selector = parseBackupName(backup === name ? job.backup : backup)
    return this.#restoreOne(api, { ...selector, name, ...options, resume: true }, flags)
  }

  /** Clients complete a restore on demand if they read all of it. Only its expiry is then left to end. */
  async #keepComplete(api: ApiClient, name: string, json: boolean): Promise<void> {
    const params = { name }
    const { state, expires_at } = await api.call('volume.show', { params })
    if (state === 'incomplete')
      throw new ShoalError('not_found', `${name} is incomplete, but is not being restored`, {
        next: `see what it lacks: shoal volume show ${name}`,
      })
    if (expires_at) await api.call('volume.set', { params, body: { keep_ms: null } })
    const expiry = expires_at ? ', and no longer expires' : ''
    this.print(json, { volume: name }, () => `${name} has nothing left to restore${expiry}`)
  }

  async #rebuild(
    api: ApiClient,
    { target, cluster }: { target: string; cluster: string | null },
    options: Pick<RestoreOptions, 'policy' | 'encrypt' | 'skip_damaged'>,
    flags: ConfirmValues & {
      json: boolean
      'dry-run'?: boolean
      'take-over'?: boolean
      first?: string[] | undefined
    },
  ): Promise<void> {
    const { ClusterRestore } = await import('../../clients/restore/cluster.ts')
    const { ClusterRestoreJob } = await import('../../clients/restore/follow-cluster.ts')
    const isDryRun = flags['dry-run'] === true
    const restore = await ClusterRestore.open(api, target, cluster)
    const { first = [] } = flags
    const unknown = first.find(name => restore.saved.volumes.every(one => one.name !== name))
    if (unknown !== undefined) {
      throw new ShoalError('not_found', `the lost cluster had no volume ${unknown}`, {
        next: `list its volumes: shoal backup restore ${target} --cluster --dry-run`,
      })
    }
    if (!restore.saved.signed && !isDryRun) {
      const action = `trust a configuration that any writer of ${target} can forge, because it has no key`
      await this.confirmDestructive(action, target, flags)
    }
    const { policy, encrypt, skip_damaged } = options
    const take_over = flags['take-over'] === true
    const body = { ...restore.source, first, policy, encrypt, skip_damaged, take_over }
    const report = await (isDryRun
      ? restore.plan({ ...options, take_over })
      : new ClusterRestoreJob(api).run(body, flags.json ? null : `restore of ${target}`))
    for (const warning of report.warnings) this.note(`warning: ${warning}`)
    for (const { warning } of report.volumes) if (warning) this.note(`warning: ${warning}`)
    const present = new Set(restore.saved.present.map(one => one.name))
    const kept = report.volumes.filter(one => one.state === 'restored' && present.has(one.volume))
    if (kept.length > 0) {
      const names = abbreviate(
        kept.map(one => one.volume),
        10,
      )
      this.note(
        `these volumes exist already, and keep their present content: ${names}; to return one to its backup: shoal backup restore ${target}/NAME NAME --rollback`,
      )
    }
    this.print(flags.json, report, () => formatRebuild(report))
    if (isDryRun) return this.note('dry run: nothing was changed')
    if (report.objects.some(one => one.state === 'skipped'))
      this.note('warning: add the skipped objects that you need, and then repeat this command')
    const backedUp = report.volumes.filter(one => one.backup)
    const failed = backedUp.filter(one => one.state !== 'restored')
    if (failed.length === 0) return
    throw new ShoalError('io', `${failed.length} of ${backedUp.length} volumes are not back`, {
      next: 'correct the causes, and repeat this command',
    })
  }

  async #restoreOne(
    api: ApiClient,
    body: Contract['backup.restore']['body'],
    flags: { wait: boolean; json: boolean },
  ): Promise<void> {
    const begun = await api.call('backup.restore', { body })
    const { volume: name, into, snapshot, backup, warning } = begun
    if (warning) this.note(`warning: ${warning}`)
    if (!flags.wait) return this.print(flags.json, begun, () => describeStart(begun, body.name))
    const options = { label: `restore of ${name}`, stopsAtFault: true }
    await followTask(api, begun.task, flags.json ? null : text => this.note(text), options).catch(
      async thrown => {
        const left = (await api.call('backup.status')).restores.find(one => one.volume === name)
        if (left?.state !== 'incomplete') throw (!left && (await failureOf(api, begun))) || thrown
        throw new ShoalError(
          'would_lose_data',
          `${name} was restored without ${formatRanges(left.missing)}`,
          {
            next: `check its content before you rely on it; to dismiss the warning: shoal backup cancel ${name}`,
            data: { missing: left.missing },
          },
        )
      },
    )
    const note = into === 'rollback' ? `; its earlier content is ${snapshot}` : ''
    this.print(
      flags.json,
      { volume: name, backup, snapshot, warning },
      () => `restored ${backup} into ${body.name}${note}`,
    )
  }

  async #report(
    api: ApiClient,
    source: string,
    started: VolumeRestore[],
    { wait, json, rollback }: { wait: boolean; json: boolean; rollback?: boolean },
  ): Promise<void> {
    for (const { warning } of started) if (warning) this.note(`warning: ${warning}`)
    const saved = { header: 'earlier content', value: (row: VolumeRestore) => row.snapshot ?? '' }
    const all = wait
      ? await followRestores(api, started, json ? null : `restore of ${source}`)
      : started
    this.print(json, all, () =>
      renderTable(all, [
        { header: 'volume', value: row => row.volume },
        { header: 'backup', value: row => row.backup ?? '' },
        ...(rollback ? [saved] : []),
        { header: 'state', value: row => [row.state, row.error].filter(Boolean).join(': ') },
      ]),
    )
    const failed = all.filter(one => one.state === 'failed' || one.state === 'incomplete')
    if (failed.length === 0) return
    if (all.some(one => one.is_joint && one.state === 'running')) {
      const message = 'the restore of the group waits, and none of its volumes is complete'
      throw new ShoalError('io', message, {
        why: `the restore of ${failed.map(one => one.volume).join(', ')} has failed`,
        next: `correct the cause, and it continues; or undo it for all: shoal backup cancel ${failed[0]!.volume}`,
      })
    }
    throw new ShoalError(
      'io',
      `${failed.length} of ${all.length} volumes were not restored completely`,
      {
        next: 'correct the causes and repeat this command, or restore those volumes one by one',
      },
    )
  }
}

function describeStart(begun: Reply<'backup.restore'>, name: string): string {
  const { backup, task, unrestored } = begun
  if (!task) return `${name} can be used now, and fetches from ${backup} what is used`
  const usable = unrestored === undefined ? '' : `\n${name} can be used now`
  return `restoring ${backup} into ${name}: shoal task show ${task}${usable}`
}
