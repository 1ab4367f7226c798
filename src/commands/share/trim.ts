import { Args } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { followTask } from '../../cli/follow-task.ts'

export default class ShareTrim extends ShoalCommand {
  static override summary = 'Return the space of deleted files in a share to the pool'
  static override description =
    'The serving peer discards the free space of the file system while the clients continue. ' +
    'Blocks that a snapshot holds stay in use until it is deleted.'
  static override examples = ['<%= config.bin %> share trim docs']
  static override args = { name: Args.string({ required: true, description: 'share name' }) }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ShareTrim)
    const api = this.client(flags)
    const { task } = await api.call('share.trim', { params: args })
    await followTask(api, task, text => this.note(text))
    const outcome = (await api.call('share.show', { params: args })).last_trim!
    this.print(flags.json, outcome, () => `${outcome.peer}: ${outcome.message}`)
  }
}
