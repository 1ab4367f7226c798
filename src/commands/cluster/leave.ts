import { Flags } from '@oclif/core'
import type { Reply } from '../../api/contract.ts'
import { confirmFlags, ShoalCommand } from '../../cli/base-command.ts'
import { hasCode } from '../../cli/repeatable.ts'
import { shellQuote } from '../../common/text/shell-quote.ts'

export default class ClusterLeave extends ShoalCommand {
  static override summary = 'Discard the cluster state on a peer that was removed'
  static override description =
    'Run this command on a peer after shoal peer remove. The peer can then join the same ' +
    'cluster or another one. The command is refused while the peer is still a member. Disks ' +
    'are not modified, but the cluster no longer uses their data; to reuse a disk, add it ' +
    'with shoal disk add --wipe.'
  static override examples = [
    '<%= config.bin %> cluster leave',
    '<%= config.bin %> cluster leave --confirm prod',
  ]
  static override flags = {
    ...confirmFlags,
    'if-exists': Flags.boolean({ description: 'succeed if this peer belongs to no cluster' }),
  }

  async run(): Promise<void> {
    const { flags } = await this.parse(ClusterLeave)
    const api = this.client(flags)
    // Run the checks first, so that the operator never confirms a request that is then refused.
    const leaving = await api.call('cluster.check_leave').catch(thrown => {
      if (flags['if-exists'] && hasCode(thrown, 'no_cluster')) return undefined
      throw thrown
    })
    if (!leaving)
      return this.print(flags.json, { changed: false }, () => 'this peer belongs to no cluster')
    const action = `discard the state of cluster ${leaving.cluster} on this peer; ${describeDisks(leaving)}`
    await this.confirmDestructive(action, leaving.cluster, flags)
    const left = await api.call('cluster.leave')
    this.print(
      flags.json,
      { ...left, changed: true },
      () => `this peer has left cluster ${left.cluster}`,
    )
    this.note('next: join with a new token: shoal cluster join')
    for (const path of left.disks.map(shellQuote))
      this.note(`to reuse a disk after joining: shoal disk add ${path} --wipe --confirm ${path}`)
  }
}

function describeDisks({ disks }: Reply<'cluster.leave'>): string {
  if (disks.length === 0) return 'none of its disks remain here'
  return `the cluster can no longer use the data on ${disks.join(', ')}`
}
