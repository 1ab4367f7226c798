import { Args, Flags } from '@oclif/core'
import type { ApiClient } from '../../api/client.ts'
import { ChangeCommand, changeFlags, describeRisks, tryForecast } from '../../cli/change-command.ts'
import { describeReplicas } from '../../cli/format/resources.ts'
import { ifExistsFlag } from '../../cli/repeatable.ts'
import { poll } from '../../common/clock.ts'
import { ShoalError } from '../../common/errors.ts'

/**
 * How long to wait for the removal of a voter. A leader must first hand over, and the replacement
 * voter must catch up.
 */
const voterRemovalTimeoutMs = 15_000
const pollMs = 250

export default class PeerRemove extends ChangeCommand {
  static override summary = 'Permanently remove a peer and its disks from the cluster'
  static override description =
    "The command is refused while the peer's disks hold data; drain it first. With --force, " +
    'its replicas are rebuilt on other peers. Once no placement group uses the peer, it is ' +
    'deleted from the cluster state and its connections are rejected. To add the machine ' +
    'again, run shoal cluster leave on it, then shoal cluster join with a new token.'
  static override examples = [
    '<%= config.bin %> peer remove p3 --dry-run --force',
    '<%= config.bin %> peer remove p3 --confirm p3',
  ]
  static override args = { peer: Args.string({ required: true, description: 'peer name' }) }
  static override flags = {
    ...ifExistsFlag,
    ...changeFlags,
    force: Flags.boolean({
      description: 'remove the peer even if its disks hold data; fence a restricted client',
    }),
    'allow-degraded': Flags.boolean({
      description: 'accept fewer replicas than the policies require',
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(PeerRemove)
    const api = this.client(flags)
    this.reportChange()
    const params = { name: args.peer }
    const found = await api.call('peer.show', { params })
    const change = { type: 'peer_state', peer: args.peer, state: 'out' } as const
    const query = { allow_degraded: flags['allow-degraded'], force: flags.force }
    // Run the checks first, so that the operator never previews or confirms a refused request.
    await api.call('peer.check_removal', { params, query })
    if (flags['dry-run']) {
      this.note(describeReplicas(found))
      return this.preview(change, flags)
    }
    const risks = describeRisks(await tryForecast(api, change).catch(() => null))
    const action = [`permanently remove peer ${args.peer}`, ...risks, describeReplicas(found)].join(
      '; ',
    )
    await this.confirmDestructive(action, args.peer, flags)
    const peer = await api.call('peer.remove', { params, query })
    if (!(await awaitVoterRemoval(api, args.peer)))
      this.note(
        `${args.peer} is still a voter: keep it running until shoal cluster show no longer lists it`,
      )
    this.print(
      flags.json,
      peer,
      () => `${peer.name} is out; it will be removed once it holds no data`,
    )
  }
}

/**
 * Waits until the peer is no longer a voter, and returns false on timeout. Shutting down a peer
 * that still votes could leave the cluster without a quorum.
 */
async function awaitVoterRemoval(api: ApiClient, name: string): Promise<boolean> {
  const isOut = () =>
    api.call('cluster.show').then(
      found => !found.voters.includes(name) || undefined,
      // The command is connected to the removed peer itself, which has already left the cluster.
      thrown => (thrown instanceof ShoalError && thrown.code === 'no_cluster') || undefined,
    )
  return (await poll(voterRemovalTimeoutMs, pollMs, isOut)) === true
}
