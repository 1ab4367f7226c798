import { Flags } from '@oclif/core'
import type { ApiClient } from '../../api/client.ts'
import type { Reply } from '../../api/contract.ts'
import { ShoalCommand } from '../../cli/base-command.ts'
import { endWithOutput } from '../../cli/output-errors.ts'
import { sleep, systemClock } from '../../common/clock.ts'
import { parseDuration } from '../../common/duration.ts'
import { toShoalError } from '../../common/errors.ts'
import { exitCode } from '../../common/exit-code.ts'

type ClusterEvent = Reply<'event.list'>[number]

const severities = ['info', 'warn', 'error']
const reconnectMs = 1_000

export default class EventWatch extends ShoalCommand {
  static override summary = 'Print cluster events as they occur'
  static override description =
    'Runs until it is interrupted. If the connection is lost, it reconnects and prints the ' +
    'events that it missed. With --json, each event is one line of JSON.'
  static override examples = [
    '<%= config.bin %> event watch --since 10m',
    '<%= config.bin %> event watch --severity warn --json',
  ]
  static override flags = {
    since: Flags.string({
      description: 'first print the events newer than this, for example 1h',
      helpValue: 'DURATION',
    }),
    severity: Flags.string({ description: 'minimum severity to show', options: severities }),
  }

  async run(): Promise<void> {
    const { flags } = await this.parse(EventWatch)
    const api = this.client(flags)
    const sinceMs = flags.since ? systemClock.nowMs() - parseDuration(flags.since) : Infinity
    const minSeverity = severities.indexOf(flags.severity ?? 'info')
    const skipped = (await api.call('event.list')).findLast(event => event.time_ms < sinceMs)
    endWithOutput()
    for await (const { time_ms, ...event } of this.#follow(api, skipped?.id ?? 0)) {
      if (severities.indexOf(event.severity) < minSeverity) continue
      const time = new Date(time_ms).toISOString()
      const cells = [time, event.severity.padEnd(5), event.subject, event.message]
      this.log(flags.json ? JSON.stringify({ ...event, time }) : cells.join('  '))
    }
  }

  /** Yields the events after ID `after`, and reconnects for as long as the daemon is unreachable. */
  async *#follow(api: ApiClient, after: number): AsyncGenerator<ClusterEvent> {
    let lastId = after
    let isReported = false
    for (;;) {
      try {
        const events = await api.events(lastId)
        isReported = false
        for await (const event of events) {
          lastId = event.id
          yield event
        }
      } catch (thrown) {
        const error = toShoalError(thrown)
        if (error.exit !== exitCode.unreachable) throw error
        if (!isReported) this.note(`warning: ${error.message}; reconnecting`)
        isReported = true
      }
      await sleep(reconnectMs)
    }
  }
}
