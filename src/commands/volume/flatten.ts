import { Args, Flags } from '@oclif/core'
import type { ApiClient } from '../../api/client.ts'
import { ShoalCommand } from '../../cli/base-command.ts'
import { sleep } from '../../common/clock.ts'
import { Progress } from '../../common/text/progress.ts'

const pollMs = 500

export default class VolumeFlatten extends ShoalCommand {
  static override summary = 'Make a clone independent of its snapshot'
  static override description =
    'A background task copies the data that the clone still reads from its snapshot. The clone ' +
    'can be used meanwhile, and its own snapshots are kept.'
  static override examples = ['<%= config.bin %> volume flatten staging --wait']
  static override args = { name: Args.string({ required: true, description: 'volume name' }) }
  static override flags = {
    wait: Flags.boolean({ char: 'w', description: 'wait until the copy is complete' }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(VolumeFlatten)
    const api = this.client(flags)
    const { name } = args
    let volume = await api.call('volume.flatten', { params: { name } })
    while (flags.wait && volume.parent) {
      await this.#follow(api, name, !flags.json)
      volume = await api.call('volume.show', { params: { name } })
    }
    this.print(flags.json, volume, () =>
      volume.parent ? `flattening ${name}: shoal task show flatten-${name}` : `flattened ${name}`,
    )
  }

  /** Reports the task's progress and stalls until it is no longer listed. */
  async #follow(api: ApiClient, name: string, showsProgress: boolean): Promise<void> {
    const progress = new Progress(`flatten of ${name}`, 'items')
    let lastStall: string | null = null
    for (;;) {
      await sleep(pollMs)
      const task = (await api.call('task.list')).find(one => one.id === `flatten-${name}`)
      if (showsProgress) progress.update(task?.done ?? 100, 100)
      if (!task) return
      const stall = task.state === 'blocked' ? task.message : null
      if (stall !== null && stall !== lastStall) this.note(stall)
      lastStall = stall
    }
  }
}
