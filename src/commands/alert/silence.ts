import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { orEmpty } from '../../cli/parse/empty-values.ts'
import { parsePositiveDuration } from '../../common/duration.ts'

export default class AlertSilence extends ShoalCommand {
  static override summary = 'Stop sending alerts for a while'
  static override description =
    'The health itself does not change. When the silence ends, the targets receive whatever ' +
    'differs from their last message. A new silence replaces the one for the same code.'
  static override examples = [
    '<%= config.bin %> alert silence --for 2h --reason "kernel updates"',
    '<%= config.bin %> alert silence degraded --for 1d',
    '<%= config.bin %> alert silence degraded --end',
  ]
  static override args = {
    code: Args.string({ description: 'health code, as in shoal status (default: all codes)' }),
  }
  static override flags = {
    for: Flags.string({ description: 'duration', default: '1h', helpValue: 'DURATION' }),
    reason: orEmpty(Flags.string({ description: 'note for other operators', helpValue: 'TEXT' })),
    end: Flags.boolean({ description: 'end the silence', exclusive: ['for', 'reason'] }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(AlertSilence)
    const code = args.code ?? null
    const for_ms = flags.end ? 0 : parsePositiveDuration(flags.for)
    const body = { code, for_ms, reason: flags.reason ?? '' }
    const silences = await this.client(flags).call('alert.silence', { body })
    const lines = silences.map(one => `silenced until ${one.until}: ${one.code ?? 'all codes'}`)
    this.print(flags.json, silences, () => lines.join('\n') || 'nothing is silenced')
  }
}
