import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { followTask } from '../../cli/follow-task.ts'
import { follow } from '../../common/follow.ts'

export default class ShareCheck extends ShoalCommand {
  static override summary = 'Check the file system of a share, or repair it'
  static override description =
    'The serving peer unmounts the file system, runs e2fsck or xfs_repair, and serves the share ' +
    'again. The share is unreachable meanwhile, and keeps its users and networks. This also works ' +
    'for a share that cannot be mounted. The command fails if errors remain.\n\n' +
    'A repair first takes a snapshot, which expires after a week. The check continues if the ' +
    'command is interrupted, and starts again after a fail-over. Disabling the share cancels it.'
  static override examples = [
    '<%= config.bin %> share check docs',
    '<%= config.bin %> share check docs --repair --force',
  ]
  static override args = { name: Args.string({ required: true, description: 'share name' }) }
  static override flags = {
    repair: Flags.boolean({ description: 'correct the errors, which may remove damaged files' }),
    'discard-journal': Flags.boolean({
      description: 'repair even if the journal cannot be replayed, and lose the changes in it',
      dependsOn: ['repair'],
    }),
    force: Flags.boolean({ description: 'check the share even if clients are connected' }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ShareCheck)
    const api = this.client(flags)
    const body = {
      repair: flags.repair === true,
      discard_journal: flags['discard-journal'] === true,
      force: flags.force === true,
    }
    const { task } = await api.call('share.check', { params: args, body })
    // Unlike `share.show`, a list does not contact the serving peer.
    const read = async () => (await api.call('share.list')).find(one => one.volume === args.name)
    const untilRestarted = () =>
      follow(read, share => {
        const isStarting =
          share?.state === 'down' && share.peers.some(one => one.state === 'starting')
        return isStarting ? { label: null } : null
      })
    await followTask(api, task, text => this.note(text)).finally(untilRestarted)
    const outcome = (await read())!.last_check!
    this.print(flags.json, outcome, () => `${outcome.peer}: ${outcome.message}`)
  }
}
