import { Args, Flags } from '@oclif/core'
import type { Reply } from '../../api/contract.ts'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatScrub, formatWaitingDisks, scrubProgress } from '../../cli/format/scrub.ts'
import { ShoalError } from '../../common/errors.ts'
import { follow } from '../../common/follow.ts'

export default class VolumeScrub extends ShoalCommand {
  static override summary = 'Verify and repair every replica of a volume'
  static override description =
    'Each disk that holds part of the volume reads its replica, verifies the checksums, and ' +
    'repairs corrupt blocks from another replica. The scrub continues in the background ' +
    'after the command exits.'
  static override examples = ['<%= config.bin %> volume scrub db0 --wait']
  static override args = { name: Args.string({ required: true, description: 'volume name' }) }
  static override flags = {
    wait: Flags.boolean({
      char: 'w',
      description: 'wait for every disk to finish',
      default: false,
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(VolumeScrub)
    const api = this.client(flags)
    const params = { name: args.name }
    let scrub: Reply<'volume.scrub'> = await api.call('volume.scrub', { params })
    const { id } = scrub
    const read = async () => {
      const now = await api.call('volume.scrubbed', { params, query: { id } })
      if (!now) throw scrubExpired(id, args.name)
      return now
    }
    const label = flags.json ? null : `scrub of ${args.name}`
    const describe = (now: typeof scrub) =>
      now.is_done ? null : { label, progress: scrubProgress(now), stall: formatWaitingDisks(now) }
    if (flags.wait) scrub = await follow(read, describe, text => this.note(text))
    this.print(flags.json, scrub, () => formatScrub(scrub))
  }
}

function scrubExpired(id: number, name: string): ShoalError {
  return new ShoalError('not_found', `scrub ${id} is no longer on record`, {
    why: 'it was cancelled, or newer scrubs have displaced it',
    next: `start a new scrub: shoal volume scrub ${name} --wait`,
  })
}
