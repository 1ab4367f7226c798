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

type Recovered = Reply<'cluster.recover'>
type Restored = Reply<'cluster.recover_from_disks'>

const accessNote =
  'note: tokens are revoked, certificates are replaced, and exports and shares admit no client until you renew their access: shoal event list'

interface RestoreFlags {
  json: boolean
  'dry-run': boolean
  'recovery-file'?: string[] | undefined
  'without-keys': boolean
  'allow-data-loss': boolean
}

export default class ClusterRecover extends ShoalCommand {
  static override summary = 'Recover the cluster after permanently losing its voters'
  static override description =
    'Use this command only if a majority of voters will never return, and shoal status does not ' +
    'offer shoal cluster continue-alone. Start all surviving ' +
    'peers, and run it on exactly one of them. The cluster continues as a new incarnation from ' +
    'the newest state that any present peer or disk has, with this peer as its only voter. The ' +
    'other surviving peers follow automatically.\n\n' +
    'Each disk reports the replicas that it holds, and every volume continues from the newest ' +
    'replicas that are present. A volume with the erasure code K+M needs K of its newest shards ' +
    'in every placement group, and stays blocked until they are present or it is recovered with ' +
    'shoal volume recover.\n\n' +
    'Warning: changes that only absent peers and disks know of are lost; --dry-run lists those ' +
    'peers and disks. If such a disk returns, it stays closed and unchanged. To continue from its ' +
    'state instead, and discard everything since the recovery, name it with --from-disks on its ' +
    'peer. If the lost voters return and cannot reach this peer, two clusters will serve the same ' +
    'volumes.\n\n' +
    'If the directories of all peers are lost but the disks survive, use --from-disks on a ' +
    'peer that belongs to no cluster, and name every disk of the cluster on that peer. Choose ' +
    'the peer on which --dry-run shows the highest index. It becomes the only member. Other peers ' +
    'then join with a token and add their disks with shoal disk add PATH --existing. Volumes ' +
    'stay blocked until all disks are back, so remove permanently lost ones with shoal disk ' +
    'remove ID --force. The recovery is refused if a named disk holds layers or volumes that are ' +
    'newer than the state. Name the log devices too, because that check needs them.'
  static override examples = [
    '<%= config.bin %> cluster recover --dry-run',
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
    'allow-data-loss': Flags.boolean({
      description:
        'recover without the last replicas; with --from-disks, discard data that is newer than the saved state',
    }),
    'dry-run': Flags.boolean({
      description: 'only show the state from which the cluster would continue, and what is absent',
    }),
  }

  async run(): Promise<void> {
    const { flags } = await this.parse(ClusterRecover)
    const api = this.client(flags)
    const disks = flags['from-disks']
    if (disks !== undefined) return this.#fromDisks(api, disks, flags)
    const { name, voters } = await api.call('cluster.show')
    this.note(`voters: ${voters.join(', ')}`)
    // The search takes as long as a failed election, so it is not repeated for a script.
    if (flags['dry-run'] || (flags.confirm === undefined && process.stdin.isTTY)) {
      const found = await api.call('cluster.recover', { body: { name, dry_run: true } })
      if (flags['dry-run']) return this.print(flags.json, found, () => formatPresentState(found))
      this.note(formatPresentState(found))
    }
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
    const body = {
      name,
      dry_run: false,
      ...(flags['allow-data-loss'] && { allow_data_loss: true }),
    }
    const recovered = await api.call('cluster.recover', { body })
    this.print(
      flags.json,
      recovered,
      () =>
        `${formatPresentState(recovered)}\nrecovered the cluster as incarnation ${recovered.incarnation}`,
    )
    this.note(
      'next: check shoal status; when no further peer will return, remove the lost peers ' +
        '(shoal peer list, shoal peer remove PEER)',
    )
    this.note(accessNote)
  }

  /**
   * Prints a note for each erasure-coded policy with volumes. One surviving peer can serve a
   * replicated volume, but not an erasure-coded one.
   */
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
    const override = flags['allow-data-loss'] ? { allow_data_loss: true } : {}
    const body = { ...dryRun, ...override, name: found.name, dry_run: false }
    const restored = await api.call('cluster.recover_from_disks', { body })
    if (restored.index < found.index)
      throw new ShoalError('conflict', 'the state on the disks changed during recovery')
    this.print(
      flags.json,
      restored,
      () => `recovered cluster ${restored.name} as incarnation ${restored.incarnation}`,
    )
    this.note(
      'next: check shoal status; for each peer that is no longer a member, run shoal cluster ' +
        'token here, then run shoal cluster join on that peer, and shoal disk add PATH --existing ' +
        'for each of its disks',
    )
    this.note(`${accessNote}; all attachments and NBD exports have ended`)
  }
}

function formatPresentState(found: Recovered): string {
  const { index, time_ms, absent_peers, absent_disks, needed_disks } = found
  const lines = [`newest state: index ${index}, last change ${new Date(time_ms).toISOString()}`]
  if (absent_peers.length > 0) lines.push(`absent peers: ${absent_peers.join(', ')}`)
  if (absent_disks.length > 0) {
    lines.push(
      `absent disks: ${absent_disks.join(', ')}; changes that only they hold are lost`,
      'if they are intact, compare their index first: shoal cluster recover --from-disks PATH --dry-run',
    )
  }
  if (needed_disks.length > 0)
    lines.push(`volumes stay blocked without these disks: ${needed_disks.join(', ')}`)
  return lines.join('\n')
}

function formatRestoredState(found: Restored): string {
  const { newer, newer_volumes, unchecked } = found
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
    ...unchecked.map(why => `not checked for newer data: ${why}`),
    ...newer.map(path => `served under a newer state, of which it has no copy: ${path}`),
  ]
  if (newer_volumes.length > 0)
    lines.push(`volumes that are newer than this state: ${newer_volumes.join(', ')}`)
  if (newer.length > 0 || newer_volumes.length > 0) {
    lines.push(
      'the recovery needs --allow-data-loss; first try a disk with a newer state, or shoal rescue extract',
    )
  }
  if (missing.length > 0) {
    const count = missing.length
    lines.push(
      `${count} of ${found.disks.length} disks ${count === 1 ? 'is' : 'are'} missing and may hold a ` +
        'newer state; changes made after this state would be lost',
    )
  }
  return lines.join('\n')
}
