// The preview of a change that moves data, like `--dry-run` on the command line.
import type { Contract } from '../../../api/contract.ts'
import { formatDuration } from '../../../common/duration.ts'
import { Callout, Facts, Message } from '../components/ui.tsx'
import type { ConsoleClient } from '../data/client.ts'
import { counted, show } from '../data/text.ts'

/** A change of disks, peers or policies. */
export type Change = Contract['placement.plan']['body']['change']

/** The copy rate per disk that the time estimate assumes, as on the command line. */
const bytes_per_second = 100 * 2 ** 20

/** Shows what `change` would move. `emptied` is the number of replicas that should all move. */
export async function previewPlan(client: ConsoleClient, change: Change, emptied = 0) {
  const plan = await client.call('placement.plan', { body: { change, bytes_per_second } })
  const facts = {
    Moves: counted(plan.moved, 'replica'),
    Data: show.size(plan.moved_bytes),
    'Time, at least': formatDuration(1000 * Math.max(1, Math.ceil(plan.seconds))),
  }
  return (
    <>
      <Facts facts={facts} />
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
