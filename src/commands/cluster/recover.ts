// Disaster recovery of the cluster state. The command has two modes: recovery from a surviving peer
// after the voters are lost, and recovery from disks after all peer directories are lost.
import { Flags } from '@oclif/core'
import type { ApiClient } from '../../api/client.ts'
import type { Reply } from '../../api/contract.ts'
import { confirmFlags, ShoalCommand } from '../../cli/base-command.ts'
import type { ConfirmValues } from '../../cli/confirm.ts'
import { readRecoveryFile } from '../../cli/recovery-file.ts'
import { parseErasureCode } from '../../common/erasure-code.ts'
import { ShoalError } from '../../common/errors.ts'

type Restored = Reply<'cluster.recover_from_disks'>

interface RestoreFlags {
  json: boolean
  'dry-run': boolean
  'recovery-file'?: string[] | undefined
  'without-keys': boolean
}

export default class ClusterRecover extends ShoalCommand {
  static override summary = 'Recover the cluster after permanently losing its voters'
  static override description =
    'Use this command only if a majority of voters will never return. The cluster continues ' +
    "from this peer's state as a new incarnation, with this peer as its only voter. The " +
    'other surviving peers follow automatically. Run it on exactly one survivor, the one ' +
    'with the highest map epoch in shoal cluster show.\n\n' +
    'Start all surviving peers first. Each disk reports the replicas that it holds, and ' +
    'every volume continues from the newest replicas that are present. Nothing that this ' +
    "peer's state does not know is discarded until shoal cluster finish-recovery. If shoal " +
    'status reports a peer with a newer state, run this command again on that peer to adopt ' +
    'it. A volume with the erasure code K+M needs K of its newest shards in ' +
    'every placement group, and stays blocked until they are present or it is recovered with ' +
    'shoal volume recover.\n\n' +
    'Warning: the most recent decisions of the lost voters, such as the creation of a ' +
    'volume, may be lost. If the lost voters return and cannot reach this peer, two clusters ' +
    'will serve the same volumes.\n\n' +
    'If the directories of all peers are lost but the disks survive, use --from-disks on a ' +
    'peer that belongs to no cluster, and name every disk of the cluster on that peer. The ' +
    'newest state found on the disks is restored, and this peer becomes the only member. ' +
    'Other peers then join with a token and add their disks with shoal disk add PATH ' +
    '--existing; a replica is used again once its disk is back. Volumes stay blocked until ' +
    'all replicas that were in sync are back, so remove permanently lost disks with shoal ' +
    'disk remove ID --force.\n\n' +
    'Warning: the restored state may lack the changes of the last few seconds, and a disk ' +
    'that was not named may hold a newer state.'
  static override examples = [
    '<%= config.bin %> cluster recover --confirm prod',
    '<%= config.bin %> cluster recover --from-disks /dev/sdb --from-disks /dev/sdc --dry-run',
    '<%= config.bin %> cluster recover --from-disks /dev/sdb --from-disks /dev/sdc --confirm prod',
  ]
  static override flags = {
    ...confirmFlags,
    'from-disks': Flags.string({
      description: 'restore the cluster state from this disk; repeat for each disk',
      helpValue: 'PATH',
      multiple: true,
      multipleNonGreedy: true,
    }),
    'recovery-file': Flags.string({
      description: 'with --from-disks, the cluster key for encrypted volumes and disks',
      helpValue: 'FILE',
      multiple: true,
      multipleNonGreedy: true,
      dependsOn: ['from-disks'],
    }),
    'without-keys': Flags.boolean({
      description: 'with --from-disks, proceed although encrypted data stays locked',
      dependsOn: ['from-disks'],
    }),
    'dry-run': Flags.boolean({
      description: 'with --from-disks, only show what would be restored',
      dependsOn: ['from-disks'],
    }),
  }

  async run(): Promise<void> {
    const { flags } = await this.parse(ClusterRecover)
    const api = this.client(flags)
    const disks = flags['from-disks']
    if (disks !== undefined) return this.#fromDisks(api, disks, flags)
    const { name, voters, map_epoch } = await api.call('cluster.show')
    this.note(`voters: ${voters.join(', ')}; this peer has map epoch ${map_epoch}`)
    const devices = (await api.call('volume.list')).flatMap(({ name, attached }) =>
      attached === null || attached.via === 'export' ? [] : [`${name} on ${attached.peer}`],
    )
    for (const { name, attached } of await api.call('snapshot.list'))
      for (const { peer, via } of attached) if (via !== 'export') devices.push(`${name} on ${peer}`)
    // This includes devices on other surviving peers, whose attachments belong to the old
    // incarnation.
    if (devices.length > 0)
      this.note(`these devices will return EIO until they are detached: ${devices.join(', ')}`)
    await this.#noteShards(api)
    const action = 'permanently abandon the other voters and their most recent decisions'
    await this.confirmDestructive(action, name, flags)
    const recovered = await api.call('cluster.recover', { body: { name } })
    this.print(
      flags.json,
      recovered,
      () => `recovered the cluster from this peer as incarnation ${recovered.incarnation}`,
    )
    this.note(
      'next: check shoal status; when no further peer will return, run shoal cluster ' +
        'finish-recovery, and remove the lost peers (shoal peer list, shoal peer remove PEER)',
    )
  }

  /** One surviving peer can serve a replicated volume, but not an erasure-coded one. */
  async #noteShards(api: ApiClient): Promise<void> {
    for (const { name, ec, volumes } of await api.call('policy.list')) {
      if (ec === null || volumes === 0) continue
      this.note(
        `the volumes of policy ${name} (${ec}) need ${parseErasureCode(ec).data} current shards ` +
          'in every placement group, and stay blocked unless the surviving peers have them',
      )
    }
  }

  async #fromDisks(
    api: ApiClient,
    disks: string[],
    flags: ConfirmValues & RestoreFlags,
  ): Promise<void> {
    const keys = await Promise.all((flags['recovery-file'] ?? []).map(readRecoveryFile))
    const dryRun = { disks, keys, without_keys: flags['without-keys'], name: null, dry_run: true }
    const found = await api.call('cluster.recover_from_disks', { body: dryRun })
    if (flags['dry-run']) return this.print(flags.json, found, () => formatRestoredState(found))
    this.note(formatRestoredState(found))
    const action = 'restore this state and discard all later changes'
    await this.confirmDestructive(action, found.name, flags)
    const body = { ...dryRun, name: found.name, dry_run: false }
    const restored = await api.call('cluster.recover_from_disks', { body })
    if (restored.index < found.index)
      throw new ShoalError('conflict', 'the state on the disks changed during recovery')
    this.print(
      flags.json,
      restored,
      () =>
        `recovered cluster ${restored.name} as incarnation ${restored.incarnation}, with only this peer`,
    )
    this.note(
      'next, for each other peer: run shoal cluster token here, then run shoal cluster join on ' +
        'that peer, and shoal disk add PATH --existing for each of its disks; finally: shoal cluster finish-recovery',
    )
  }
}

function formatRestoredState(found: Restored): string {
  const missing = found.disks.filter(disk => disk.found_at === null)
  const lines = [
    `cluster ${found.name} (${found.cluster_id}), volumes: ${found.volumes}`,
    `newest state: incarnation ${found.incarnation}, map epoch ${found.map_epoch}, ` +
      `index ${found.index}, last change ${new Date(found.time_ms).toISOString()}`,
    ...found.disks
      .filter(disk => disk.found_at !== null)
      .map(disk => `found: disk ${disk.disk} of ${disk.peer} at ${disk.found_at}`),
    ...missing.map(disk => `missing: disk ${disk.disk} of ${disk.peer} (was at ${disk.was_at})`),
    ...found.older.map(path => `older or no state: ${path}`),
    ...found.unknown.map(path => `not part of this state, left unchanged: ${path}`),
    ...found.unreadable.map(why => `unreadable: ${why}`),
  ]
  if (missing.length > 0) {
    const count = missing.length
    lines.push(
      `${count} of ${found.disks.length} disks ${count === 1 ? 'is' : 'are'} missing and may hold a ` +
        'newer state; changes made after this state would be lost',
    )
  }
  return lines.join('\n')
}
