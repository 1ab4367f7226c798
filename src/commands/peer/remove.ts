import { Args, Flags } from '@oclif/core'
import type { ApiClient } from '../../api/client.ts'
import { confirmFlags } from '../../cli/base-command.ts'
import { ChangeCommand, changeFlags } from '../../cli/change-command.ts'
import { lossText } from '../../cli/format/resources.ts'
import { poll } from '../../common/clock.ts'
import { ShoalError } from '../../common/errors.ts'

/** A leader hands over first, and who votes instead learns what was decided: some seconds. */
const voteLimitMs = 15_000
const votePollMs = 250

export default class PeerRemove extends ChangeCommand {
  static override summary = 'Take a peer and its disks out of the cluster for good'
  static override description =
    'Refused while there is data on its disks: drain it first. With --force its copies are made ' +
    'anew on other peers; once nothing rests on it, it is forgotten and refused. For the machine to ' +
    'come back: shoal cluster leave there, then shoal cluster join with a new token.'
  static override examples = [
    '<%= config.bin %> peer remove p3 --dry-run',
    '<%= config.bin %> peer remove p3 --yes --confirm p3',
  ]
  static override args = { peer: Args.string({ required: true, description: 'name of the peer' }) }
  static override flags = {
    ...changeFlags,
    ...confirmFlags,
    force: Flags.boolean({ description: 'although there is data on its disks' }),
    'allow-degraded': Flags.boolean({ description: 'accept fewer copies than the policies want' }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(PeerRemove)
    const api = this.client(flags)
    const params = { name: args.peer }
    const found = await api.call('peer.show', { params })
    if (flags['dry-run']) {
      this.say(lossText(found))
      return this.preview({ type: 'peer_state', peer: args.peer, state: 'out' }, flags)
    }
    const query = { allow_degraded: flags['allow-degraded'], force: flags.force }
    // Nobody is asked to confirm what is refused then.
    await api.call('peer.check_removal', { params, query })
    const what = `take peer ${args.peer} out for good; ${lossText(found)}`
    await this.confirmDestroying(what, args.peer, flags)
    const peer = await api.call('peer.remove', { params, query })
    if (!(await votesNoMore(api, args.peer)))
      this.say(
        `${args.peer} still votes: do not switch it off before shoal cluster show says otherwise`,
      )
    this.show(
      flags.json,
      peer,
      () => `${peer.name} is out; it is forgotten once nothing rests on it`,
    )
  }
}

/** WHO IS SWITCHED OFF WHILE ITS VOTE COUNTS may leave the others unable to decide. */
async function votesNoMore(api: ApiClient, name: string): Promise<boolean> {
  const isOut = () =>
    api.call('cluster.show').then(
      found => !found.voters.includes(name) || undefined,
      // Asked of the very peer, which belongs to no cluster any more.
      thrown => (thrown instanceof ShoalError && thrown.code === 'no_cluster') || undefined,
    )
  return (await poll(voteLimitMs, votePollMs, isOut)) === true
}
