// The base class of commands that can move data, such as `disk drain` and `policy set`. With
// --dry-run it prints what the change would do. Otherwise it asks before a change for the worse, applies
// the change and summarizes the resulting data movement.

import { Flags } from '@oclif/core'
import type { ApiClient, CallInput } from '../api/client.ts'
import { ShoalError } from '../common/errors.ts'
import { parseSize } from '../common/units.ts'
import { type ClientValues, confirmFlags, ShoalCommand } from './base-command.ts'
import type { ConfirmValues } from './confirm.ts'
import type { ConfirmedMove } from './export-moves.ts'
import { type Forecast, formatConsequences, formatForecast } from './format/placement.ts'

/** A change to the topology or to a policy, as the placement API accepts it. */
export type Change = NonNullable<CallInput<'placement.plan'>['body']>['change']
/** The fields of a policy to change; null leaves a field unchanged. */
export type PolicyChange = Extract<Change, { type: 'policy_set' }>['change']

/** The flags of a dry run. */
export const dryRunFlags = {
  'dry-run': Flags.boolean({
    char: 'n',
    description: 'show what would happen, without changing anything',
    default: false,
  }),
  rate: Flags.string({
    description: 'assumed copy rate per disk and second, for the time estimate',
    helpValue: 'SIZE',
    default: '100MiB',
  }),
}

/** The flags of every `ChangeCommand` that can worsen existing volumes. */
export const changeFlags = { ...confirmFlags, ...dryRunFlags }

/** The flag of the commands that can act on a whole drive. */
export const driveFlag = {
  drive: Flags.boolean({ description: 'include all disks on the same drive' }),
}

/** The parsed values of `dryRunFlags` and the global flags. */
export interface DryRunValues extends ClientValues {
  'dry-run': boolean
  'allow-short'?: boolean
  rate: string
  json: boolean
}

/** The parsed values of `changeFlags` and the global flags. */
export interface ChangeValues extends DryRunValues, ConfirmValues {}

/** Parses the flag `--rate`. @throws ShoalError `usage`. */
export function parseRate(text: string): number {
  const rate = parseSize(text)
  if (rate > 0) return rate
  throw new ShoalError('usage', '--rate must be greater than 0', {
    next: 'use a size, for example 100MiB',
  })
}

/**
 * Returns the outcome of `change`, or null if the daemon cannot tell it. The change itself is then
 * refused with a more precise error, or is one that needs no plan, such as the removal of a disk
 * while no placement is valid.
 */
export function tryForecast(
  api: ApiClient,
  change: Change,
  allow_short?: boolean,
): Promise<Forecast | null> {
  const refusals = [
    'usage',
    'bad_request',
    'not_found',
    'exists',
    'refused',
    'unsupported',
    'denied',
  ]
  return api
    .call('placement.plan', { body: { change, allow_short, bytes_per_second: null } })
    .catch(thrown => {
      if (thrown instanceof ShoalError && refusals.includes(thrown.code)) return null
      throw thrown
    })
}

/**
 * Returns a phrase that completes "This will ..." for each way in which a change worsens existing
 * volumes.
 */
export function describeRisks(plan: Partial<Forecast> | null): string[] {
  return plan?.risks?.map(risk => risk.message) ?? []
}

/** Returns what the operator types to confirm a change. */
function subjectOf(change: Change): string {
  if ('disk' in change) return String(change.disk)
  if ('policy' in change) return change.policy
  if ('peers' in change) return change.peers.join()
  return 'peer' in change ? String(change.peer) : ''
}

/** A command that changes where data is placed. */
export abstract class ChangeCommand extends ShoalCommand {
  /**
   * Applies `change` and prints `successMessage`. With --dry-run, only prints the plan.
   * @param finish Runs after the change, and returns further fields of the JSON result.
   * @param move The exports that move in the same commit.
   */
  protected async change(
    change: Change,
    flags: ChangeValues,
    successMessage: string,
    finish?: () => Promise<object>,
    move?: ConfirmedMove,
  ): Promise<void> {
    if (flags['dry-run']) return this.preview(change, flags, await finish?.())
    const allow_short = flags['allow-short'] ?? false
    const body = { change, allow_short, bytes_per_second: parseRate(flags.rate) }
    const api = this.client(flags)
    const risks = [
      ...(await this.otherRisks(api)),
      ...describeRisks(await tryForecast(api, change, allow_short)),
    ]
    if (risks.length > 0) await this.confirmDestructive(risks.join('; '), subjectOf(change), flags)
    const plan = await (move?.to ?? api).call('placement.change', {
      body: { ...body, take_exports: move?.volumes },
    })
    this.print(flags.json, { ...plan, ...(await finish?.()) }, () => successMessage)
    for (const line of formatConsequences(plan)) this.note(line)
  }

  /** Returns what else needs a confirmation, each in words that follow "This will". */
  protected async otherRisks(_api: ApiClient): Promise<string[]> {
    return []
  }

  /** Prints what `change` would do. */
  protected async preview(change: Change, flags: DryRunValues, fields?: object): Promise<void> {
    const plan = await this.forecast(change, flags)
    this.print(flags.json, { ...plan, ...fields }, () => formatForecast(plan))
    this.note('dry run: nothing was changed')
  }

  /**
   * Prints the `result` of a command's own dry run, whose form for a terminal is `text`, and then what
   * `change` would do. In JSON, that is the field `forecast`.
   */
  protected async previewAfter(
    { result, text }: { result: object; text: string },
    change: Change,
    flags: DryRunValues,
  ): Promise<void> {
    const forecast = await this.forecast(change, flags)
    this.print(flags.json, { ...result, forecast }, () => `${text}\n\n${formatForecast(forecast)}`)
    this.note('dry run: nothing was changed')
  }

  private forecast(change: Change, flags: DryRunValues): Promise<Forecast> {
    const body = {
      change,
      allow_short: flags['allow-short'],
      bytes_per_second: parseRate(flags.rate),
    }
    return this.client(flags).call('placement.plan', { body })
  }
}
