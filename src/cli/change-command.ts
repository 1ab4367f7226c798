// The base class of commands that can move data, such as `disk drain` and `policy set`. With
// --dry-run it prints the placement plan. Otherwise it applies the change and summarizes the
// resulting data movement.
import { Flags } from '@oclif/core'
import type { CallInput } from '../api/client.ts'
import { ShoalError } from '../common/errors.ts'
import { formatSize, parseSize } from '../common/units.ts'
import { type ClientValues, ShoalCommand } from './base-command.ts'
import { formatEstimate, formatPlan, formatWarnings } from './format/placement.ts'

/** A change to the topology or to a policy, as the placement API accepts it. */
export type Change = NonNullable<CallInput<'placement.plan'>['body']>['change']
/** The fields of a policy to change; null leaves a field unchanged. */
export type PolicyChange = Extract<Change, { type: 'policy_set' }>['change']

/** The flags of every `ChangeCommand`. */
export const changeFlags = {
  'dry-run': Flags.boolean({
    char: 'n',
    description: 'show what data would move, without changing anything',
    default: false,
  }),
  rate: Flags.string({
    description: 'assumed copy rate per disk and second, for the time estimate',
    helpValue: 'SIZE',
    default: '100MiB',
  }),
}

/** The parsed values of `changeFlags` and the global flags. */
export interface ChangeValues extends ClientValues {
  'dry-run': boolean
  rate: string
  json: boolean
}

function parseRate(text: string): number {
  const rate = parseSize(text)
  if (rate > 0) return rate
  throw new ShoalError('usage', '--rate must be greater than 0', {
    next: 'use a size, for example 100MiB',
  })
}

/** A command that changes where data is placed. */
export abstract class ChangeCommand extends ShoalCommand {
  /**
   * Applies `change` and prints `successMessage`. With --dry-run, only prints the plan.
   * @param finish Runs after the change, and returns further fields of the JSON result.
   */
  protected async change(
    change: Change,
    flags: ChangeValues & { 'allow-short'?: boolean },
    successMessage: string,
    finish?: () => Promise<object>,
  ): Promise<void> {
    if (flags['dry-run']) return this.preview(change, flags, await finish?.())
    const allow_short = flags['allow-short'] ?? false
    const body = { change, allow_short, bytes_per_second: parseRate(flags.rate) }
    const plan = await this.client(flags).call('placement.change', { body })
    this.print(flags.json, { ...plan, ...(await finish?.()) }, () => successMessage)
    for (const warning of formatWarnings(plan)) this.note(warning)
    if (plan.moved === 0) return
    const time = formatEstimate(plan.seconds)
    this.note(
      `${plan.moved} replicas (${formatSize(plan.moved_bytes)}) will move, taking at least ${time}; ` +
        'to follow progress: shoal task list',
    )
  }

  /** Prints the data movement that `change` would cause. */
  protected async preview(change: Change, flags: ChangeValues, fields?: object): Promise<void> {
    const body = { change, bytes_per_second: parseRate(flags.rate) }
    const plan = await this.client(flags).call('placement.plan', { body })
    this.print(flags.json, { ...plan, ...fields }, () => formatPlan(plan))
    this.note('dry run: nothing was changed')
  }
}
