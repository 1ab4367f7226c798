// The snapshots of one volume, with the actions on each.
import { useState } from 'preact/hooks'
import type { Reply } from '../../api/contract.ts'
import { slowRefreshMs, useQuery, useSession } from '../data/hooks.ts'
import { show, showTime } from '../data/text.ts'
import { CloneSnapshotDialog, DeleteSnapshotDialog } from '../dialogs/snapshot-dialogs.tsx'
import { Card, Empty, Pending, usePaged } from './ui.tsx'

type Snapshot = Reply<'snapshot.show'>

const actions = [
  { label: 'Clone', Dialog: CloneSnapshotDialog },
  { label: 'Delete', Dialog: DeleteSnapshotDialog },
]

type Opened = { action: (typeof actions)[number]; snapshot: Snapshot }

/** Lists the snapshots of `volume`, newest first. */
export function Snapshots({ volume }: { volume: string }) {
  const query = useQuery('snapshot.list', { query: { volume } }, slowRefreshMs)
  const [open, setOpen] = useState<Opened | null>(null)
  const [shown, more] = usePaged([...(query.data ?? [])].reverse())
  return (
    <Card title="Snapshots">
      {!query.data ? (
        <Pending query={query} />
      ) : shown.length === 0 ? (
        <Empty icon="volumes" title="The volume has no snapshots" />
      ) : (
        <table>
          <thead>
            <tr>
              <th>Snapshot</th>
              <th class="wide">Created</th>
              <th class="number">Used</th>
              <th class="wide">Clones</th>
              <td />
            </tr>
          </thead>
          <tbody>
            {shown.map(snapshot => (
              <SnapshotRow key={snapshot.id} snapshot={snapshot} onOpen={setOpen} />
            ))}
          </tbody>
        </table>
      )}
      {more}
      {open && <open.action.Dialog snapshot={open.snapshot} onClose={() => setOpen(null)} />}
    </Card>
  )
}

function SnapshotRow({ snapshot, onOpen }: { snapshot: Snapshot; onOpen: (one: Opened) => void }) {
  const { mayOperate } = useSession()
  const { name, volume, used, locked_until } = snapshot
  const isLocked = locked_until !== null && Date.parse(locked_until) > Date.now()
  return (
    <tr>
      <th scope="row">
        {name.slice(volume.length + 1)}{' '}
        {isLocked && <span class="tag neutral">locked until {showTime(locked_until)}</span>}
      </th>
      <td class="wide">{showTime(snapshot.created_at)}</td>
      <td class="number">{used === null ? '–' : show.size(used)}</td>
      <td class="wide">{snapshot.clones.join(', ') || '–'}</td>
      <td class="number">
        {mayOperate &&
          actions.map(action => (
            <>
              {' '}
              <button
                type="button"
                class="small"
                aria-label={`${action.label} ${name}`}
                onClick={() => onOpen({ action, snapshot })}
              >
                {action.label}
              </button>
            </>
          ))}
      </td>
    </tr>
  )
}
