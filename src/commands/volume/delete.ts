import { Args, Flags, type Interfaces } from '@oclif/core'
import type { ApiClient } from '../../api/client.ts'
import { confirmFlags, ifIdFlag, ShoalCommand } from '../../cli/base-command.ts'
import { abbreviate, listSnapshotNames } from '../../cli/format/snapshots.ts'
import { hasCode, ifExistsFlag, unlessAbsent } from '../../cli/repeatable.ts'
import { formatInterval } from '../../common/duration.ts'
import { ShoalError } from '../../common/errors.ts'

export default class VolumeDelete extends ShoalCommand {
  static override summary = 'Move volumes to the recycle bin'
  static override description =
    'The name is free at once. The volume keeps its data, its snapshots and its space for a day ' +
    '(shoal cluster set --volume-retention), and shoal volume restore returns it. After that, or ' +
    'with --purge, it is deleted permanently. Several volumes are deleted all or none.\n\n' +
    'The command is refused while the volume is protected, or while one of its snapshots is ' +
    'locked, attached or exported. Clones are not affected: a purged volume is listed as retained ' +
    'until they are flattened or purged.'
  static override examples = [
    '<%= config.bin %> volume delete db0 --confirm db0',
    '<%= config.bin %> volume delete test1 test2 --purge',
  ]
  static override strict = false
  static override args = {
    name: Args.string({ required: true, description: 'volume name; may be repeated' }),
  }
  static override flags = {
    ...ifExistsFlag,
    ...confirmFlags,
    ...ifIdFlag,
    'keep-snapshots': Flags.boolean({
      description: 'keep the snapshots, as NAME~ID@SNAPSHOT, until they are deleted themselves',
    }),
    purge: Flags.boolean({ description: 'delete the volume permanently and free its space now' }),
  }

  async run(): Promise<void> {
    const { args, argv, flags } = await this.parse(VolumeDelete)
    const api = this.client(flags)
    if (argv.length > 1) return this.#deleteSeveral(api, argv as string[], flags)
    const { name } = args
    const params = { name }
    const { id } = await api.call('volume.show', { params, query: { usage: false } })
    const retentionMs = flags.purge ? 0 : await readRetentionMs(api)
    const keep_snapshots = flags['keep-snapshots']
    const snapshots = keep_snapshots ? [] : await listSnapshotNames(api, name)
    const action = describeDeletion([name], snapshots, retentionMs)
    await this.confirmDestructive(action, name, flags)
    const query = { purge: flags.purge, keep_snapshots }
    // The name may have passed to another volume while the prompt was waiting.
    const recycled = await api.call('volume.delete', { params, query, ifId: flags['if-id'] ?? id })
    this.print(
      flags.json,
      { deleted: name, recycled, changed: true },
      () => `deleted volume ${name}`,
    )
    if (recycled && !flags.json) {
      this.note(
        `it keeps its space until ${recycled.expires_at}; to get it back: shoal volume restore ${recycled.name}`,
      )
    }
  }

  async #deleteSeveral(
    api: ApiClient,
    names: string[],
    flags: Interfaces.InferredFlags<typeof VolumeDelete.flags> & { json: boolean },
  ): Promise<void> {
    if (flags['if-id'] !== undefined)
      throw new ShoalError('usage', '--if-id applies to a single volume')
    const volumes = flags['if-exists'] ? await this.#existing(api, names) : names
    const keep_snapshots = flags['keep-snapshots']
    const snapshots: string[] = []
    for (const volume of keep_snapshots ? [] : volumes)
      snapshots.push(...(await listSnapshotNames(api, volume)).map(one => `${volume}@${one}`))
    const action = describeDeletion(
      volumes,
      snapshots,
      flags.purge ? 0 : await readRetentionMs(api),
    )
    await this.confirmDestructive(action, names[0]!, flags, volumes)
    const recycled = await api.call('volume.delete_several', {
      body: { volumes, purge: flags.purge, keep_snapshots },
    })
    this.print(flags.json, { deleted: volumes, recycled, changed: true }, () =>
      volumes.map(name => `deleted volume ${name}`).join('\n'),
    )
    if (recycled[0] && !flags.json)
      this.note(
        `they keep their space until ${recycled[0].expires_at}; to get one back: shoal volume restore NAME`,
      )
  }

  /** Returns those of the named volumes that exist. If none exists, it returns all names. */
  async #existing(api: ApiClient, names: string[]): Promise<string[]> {
    const query = { usage: false, current: true }
    const present: string[] = []
    for (const name of names)
      if (await unlessAbsent(api.call('volume.show', { params: { name }, query })))
        present.push(name)
    return present.length > 0 ? present : names
  }
}

/**
 * Describes the deletion of volumes for the confirmation, in words that follow "This will".
 * `snapshots` are those that are deleted with them.
 */
function describeDeletion(
  names: string[],
  snapshots: string[],
  retentionMs: number | null,
): string {
  const noun = snapshots.length === 1 ? 'snapshot' : 'snapshots'
  const [volumes, whose] =
    names.length === 1
      ? [`volume ${names[0]}`, 'its']
      : [`volumes ${abbreviate(names, 10)}`, 'their']
  const also = snapshots.length > 0 ? ` and ${whose} ${noun} (${abbreviate(snapshots, 10)})` : ''
  if (retentionMs === null)
    return `delete ${volumes}${also}, into the recycle bin if the cluster keeps one`
  if (retentionMs === 0) return `permanently destroy ${volumes}${also}`
  const retention = formatInterval(retentionMs)
  return `move ${volumes}${also} to the recycle bin, and destroy the data after ${retention}`
}

/**
 * Returns how long deleted volumes stay in the recycle bin. Returns null for a token with a prefix,
 * which may not read the settings of the cluster.
 */
async function readRetentionMs(api: ApiClient): Promise<number | null> {
  try {
    return (await api.call('cluster.show')).volume_retention_ms
  } catch (thrown) {
    if (hasCode(thrown, 'denied')) return null
    throw thrown
  }
}
