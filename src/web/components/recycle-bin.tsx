// The deleted volumes that can still be restored.
import { useState } from 'preact/hooks'
import type { Reply } from '../../api/contract.ts'
import { slowRefreshMs, useQuery, useSession } from '../data/hooks.ts'
import { show, showTime } from '../data/text.ts'
import { RestoreVolumeDialog } from '../dialogs/volume-dialogs.tsx'
import { Card, usePaged } from './ui.tsx'

/** Lists the recycle bin, newest first. It renders nothing while the bin is empty. */
export function RecycleBin() {
  const { mayOperate } = useSession()
  const query = useQuery('volume.list_deleted', {}, slowRefreshMs)
  const [open, setOpen] = useState<Reply<'volume.show_deleted'> | null>(null)
  const [shown, more] = usePaged([...(query.data ?? [])].reverse())
  if (shown.length === 0 && !open) return null
  return (
    <Card title="Recycle bin">
      <table>
        <thead>
          <tr>
            <th>Name</th>
            <th class="number">Used</th>
            <th class="wide">Deleted</th>
            <th class="wide">Expires</th>
            <td />
          </tr>
        </thead>
        <tbody>
          {shown.map(volume => (
            <tr key={volume.id}>
              <th scope="row">{volume.name}</th>
              <td class="number">{volume.used === null ? '–' : show.size(volume.used)}</td>
              <td class="wide">{showTime(volume.deleted_at)}</td>
              <td class="wide">{showTime(volume.expires_at)}</td>
              <td class="number">
                {mayOperate && (
                  <button
                    type="button"
                    class="small"
                    aria-label={`Restore ${volume.name}`}
                    onClick={() => setOpen(volume)}
                  >
                    Restore
                  </button>
                )}
              </td>
            </tr>
          ))}
        </tbody>
      </table>
      {more}
      {open && <RestoreVolumeDialog volume={open} onClose={() => setOpen(null)} />}
    </Card>
  )
}
