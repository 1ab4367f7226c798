// The dialog that starts or cancels the drain of a disk. Like `--dry-run`, it first shows what would
// move.
import { useEffect, useState } from 'preact/hooks'
import type { Reply } from '../../api/contract.ts'
import { formatDuration } from '../../common/duration.ts'
import { Callout, Message, Pending } from '../components/ui.tsx'
import { type Query, useSession } from '../data/hooks.ts'
import { counted, show } from '../data/text.ts'
import { Dialog } from './dialog.tsx'

type Disk = Reply<'disk.show'>
type Plan = Reply<'placement.plan'>

/** The copy rate per disk that the time estimate assumes, as on the command line. */
const bytes_per_second = 100 * 2 ** 20

/** The equivalent of `shoal disk drain`, or of `shoal disk undrain` if `disk` is draining. */
export function DrainDialog({ disk, onClose }: { disk: Disk; onClose: () => void }) {
  const { client } = useSession()
  const [plan, setPlan] = useState<Query<Plan>>({ data: undefined, error: null })
  const isStart = disk.state !== 'draining'
  const change = { type: 'disk_state', disk: disk.id, state: isStart ? 'draining' : 'in' } as const
  const body = { change, bytes_per_second }
  useEffect(() => {
    client.call('placement.plan', { body }).then(
      data => setPlan({ data, error: null }),
      error => setPlan({ data: undefined, error }),
    )
  }, [disk])
  const apply = async () => {
    await client.call('placement.change', { body })
    return `Disk ${disk.id} is ${change.state}`
  }
  return (
    <Dialog
      title={`${isStart ? 'Drain' : 'Stop draining'} disk ${disk.id}`}
      submitLabel={isStart ? 'Drain disk' : 'Stop draining'}
      isReady={plan.data !== undefined}
      onSubmit={apply}
      onClose={onClose}
    >
      <p>
        {isStart
          ? `The data on this disk of ${disk.peer} moves to other disks. Each replica keeps serving until its replacement is in sync.`
          : `This disk of ${disk.peer} receives its share of the data again.`}
      </p>
      {plan.data ? <PlanSummary plan={plan.data} /> : <Pending query={plan} />}
      {isStart && plan.data && <Remainder disk={disk} plan={plan.data} />}
    </Dialog>
  )
}

function PlanSummary({ plan }: { plan: Plan }) {
  return (
    <>
      <dl class="facts plan">
        <div>
          <dt>Moves</dt>
          <dd>{counted(plan.moved, 'replica')}</dd>
        </div>
        <div>
          <dt>Data</dt>
          <dd>{show.size(plan.moved_bytes)}</dd>
        </div>
        <div>
          <dt>Time, at least</dt>
          <dd>{formatDuration(1000 * Math.max(1, Math.ceil(plan.seconds)))}</dd>
        </div>
      </dl>
      {plan.warnings.map(({ subject, message }) => (
        <Callout tone="warn">
          {subject}: <Message text={message} />
        </Callout>
      ))}
    </>
  )
}

/** Warns if the drain cannot empty the disk. */
function Remainder({ disk, plan }: { disk: Disk; plan: Plan }) {
  if (plan.moved >= disk.groups) return null
  return (
    <Callout tone="warn">
      Some replicas stay on this disk until another disk is eligible for them.
    </Callout>
  )
}
