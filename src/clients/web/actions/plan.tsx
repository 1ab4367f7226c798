// The preview of a change that moves data, like `--dry-run` on the command line.
import type { Contract, Reply } from '../../../api/contract.ts'
import { formatDuration } from '../../../common/duration.ts'
import { type DomainLevel, formatTolerance } from '../../../common/tolerance.ts'
import { Callout, Facts, Message } from '../components/ui.tsx'
import type { ConsoleClient } from '../data/client.ts'
import { counted, show } from '../data/text.ts'

/** A change of disks, peers or policies. */
export type Change = Contract['placement.plan']['body']['change']

/** The copy rate per disk that the time estimate assumes, as on the command line. */
const bytes_per_second = 100 * 2 ** 20

interface PlanOptions {
  /** The number of replicas that should all move. */
  emptied?: number
  /** The peer that has the path which the change names. */
  peer?: string
  allow_short?: boolean
}

/** Shows what `change` would do. */
export async function previewPlan(
  client: ConsoleClient,
  change: Change,
  options: PlanOptions = {},
) {
  const { emptied = 0, peer, allow_short } = options
  const body = { change, bytes_per_second, allow_short }
  const plan = await client.call('placement.plan', { ...(peer && { peer }), body })
  return <Plan plan={plan} emptied={emptied} />
}

/** Shows a plan. `emptied` is as for `previewPlan`. */
export function Plan({ plan, emptied = 0 }: { plan: Reply<'placement.plan'>; emptied?: number }) {
  const facts = {
    Moves: counted(plan.moved, 'replica'),
    Data: show.size(plan.moved_bytes),
    'Time, at least': formatDuration(1000 * Math.max(1, Math.ceil(plan.seconds))),
  }
  return (
    <>
      <Facts facts={facts} />
      {plan.effects.map(effect => (
        <Facts facts={factsOf(effect, plan.levels)} />
      ))}
      {plan.automatic.map(sentence => (
        <p>
          <Message text={sentence} />
        </p>
      ))}
      {plan.wipes?.map(medium => (
        <Callout tone="warn">This will destroy the contents of {medium}.</Callout>
      ))}
      {plan.risks.map(risk => (
        <Callout tone="warn">This will {risk.message}.</Callout>
      ))}
      {plan.warnings.map(({ subject, message }) => (
        <Callout tone="warn">
          {subject}: <Message text={message} />
        </Callout>
      ))}
      {plan.moved < emptied && (
        <Callout tone="warn">Some replicas stay until another disk is eligible for them.</Callout>
      )}
    </>
  )
}

type Effect = Reply<'placement.plan'>['effects'][number]

function factsOf({ policy, before, after }: Effect, levels: DomainLevel[]): Record<string, string> {
  const change = (format: (side: Effect['before']) => string) => {
    const was = format(before)
    const will = format(after)
    return was === will ? will : `${was} → ${will}`
  }
  return {
    [`Replicas of ${policy}`]: change(side => String(side.members)),
    'Writes need': change(side => String(side.min_in_sync)),
    Available: change(({ available }) => (available === null ? 'unknown' : show.size(available))),
    'Data survives the loss of': change(side => formatTolerance(side.tolerates, levels)),
    'Writes survive the loss of': change(side => formatTolerance(side.writes_tolerate, levels)),
  }
}
