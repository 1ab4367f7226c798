import type { Reply } from '../../api/contract.ts'
import { confirmFlags, ShoalCommand } from '../../cli/base-command.ts'
import { shellQuote } from '../../common/text/shell-quote.ts'

export default class ClusterLeave extends ShoalCommand {
  static override summary = 'Forget the cluster on this peer, after it was removed'
  static override description =
    'For a peer that shoal peer remove took out of its cluster: it can join again then, that ' +
    'cluster or another one. Refused while it is a member. Its disks are left as they are, and what ' +
    'is on them is worth nothing to the cluster any more; to use one again, add it with --wipe ' +
    '(shoal disk add).'
  static override examples = [
    '<%= config.bin %> cluster leave',
    '<%= config.bin %> cluster leave --yes --confirm prod',
  ]
  static override flags = confirmFlags

  async run(): Promise<void> {
    const { flags } = await this.parse(ClusterLeave)
    const api = this.client(flags)
    // Nobody is asked to confirm what is refused then.
    const leaving = await api.call('cluster.check_leave')
    const what = `forget cluster ${leaving.cluster} on this peer; ${disksText(leaving)}`
    await this.confirmDestroying(what, leaving.cluster, flags)
    const left = await api.call('cluster.leave')
    this.show(flags.json, left, () => `this peer has left cluster ${left.cluster}`)
    this.say('next: join with a new token: shoal cluster join')
    for (const path of left.disks.map(shellQuote))
      this.say(`to use its disk again after that: shoal disk add ${path} --wipe --confirm ${path}`)
  }
}

function disksText({ disks }: Reply<'cluster.leave'>): string {
  if (disks.length === 0) return 'no disk of it is left here'
  return `the data of it on ${disks.join(', ')} is worth nothing there any more`
}
