import { Args, Flags } from '@oclif/core'
import type { ApiClient } from '../../api/client.ts'
import { ChangeCommand, changeFlags, describeRisks, tryForecast } from '../../cli/change-command.ts'
import { sightingOf } from '../../cli/follow-task.ts'
import { hasCode } from '../../cli/repeatable.ts'
import { ShoalError } from '../../common/errors.ts'
import { follow } from '../../common/follow.ts'

export default class PeerReplace extends ChangeCommand {
  static override summary = 'Replace a dead or a working peer by one that has joined'
  static override description =
    'Once NEW has a disk, a background task moves or rebuilds the replicas of OLD, and then removes OLD. ' +
    'NEW gets the zone and the rack of OLD unless it has its own. The task waits while volumes are in ' +
    'use on OLD, and never gives up data. It survives restarts, and shoal task cancel ends it.'
  static override examples = [
    '<%= config.bin %> peer replace p2 p4 --dry-run',
    '<%= config.bin %> peer replace p2 p4 --confirm p2 --wait',
  ]
  static override args = {
    old: Args.string({ required: true, description: 'the peer to remove' }),
    new: Args.string({ required: true, description: 'its successor' }),
  }
  static override flags = {
    ...changeFlags,
    wait: Flags.boolean({ description: 'show the progress until OLD is removed' }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(PeerReplace)
    const api = this.client(flags)
    const input = { params: { name: args.old }, body: { successor: args.new } }
    const plan = await api.call('peer.replace', { ...input, query: { dry_run: true } })
    const change = { type: 'peer_replace', peer: args.old, successor: args.new } as const
    if (flags['dry-run']) {
      const text = ['this would:', ...plan.effects].join('\n  ')
      return this.previewAfter({ result: plan, text }, change, flags)
    }
    const risks = describeRisks(await tryForecast(api, change).catch(() => null))
    await this.confirmDestructive([...plan.effects, ...risks].join('; '), args.old, flags)
    const started = await api.call('peer.replace', { ...input, query: {} })
    const { task } = started
    if (flags.wait) {
      // The outcome would never reach the old peer, to which this command may be connected.
      const read = async () => (await api.call('task.list')).find(one => one.id === task)
      const label = flags.json ? null : `replacement of ${args.old}`
      await follow(
        read,
        row => (row ? sightingOf(row, label) : null),
        text => this.note(text),
      )
      await requireRemoved(api, args.old)
    }
    this.print(flags.json, started, () =>
      flags.wait
        ? `${args.new} has replaced ${args.old}`
        : `replacing ${args.old} by ${args.new}: shoal task show ${task}`,
    )
  }
}

/** @throws ShoalError `conflict` if the old peer remains although its task has ended. */
async function requireRemoved(api: ApiClient, name: string): Promise<void> {
  const peer = await api.call('peer.show', { params: { name } }).catch(thrown => {
    // The command may be connected to the removed peer itself.
    if (hasCode(thrown, 'not_found', 'no_cluster')) return undefined
    throw thrown
  })
  if (!peer || peer.state === 'out') return
  throw new ShoalError('conflict', `the replacement of ${name} was cancelled`, {
    next: 'repeat the command to start it again',
  })
}
