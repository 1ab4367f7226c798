// The dialogs that take, clone and delete a snapshot, with the checks of the matching commands.
import { useState } from 'preact/hooks'
import type { Reply } from '../../api/contract.ts'
import { checkName, checkNewVolumeName } from '../../common/names.ts'
import { Callout } from '../components/ui.tsx'
import { useSession } from '../data/hooks.ts'
import { Dialog, verbatimInput } from './dialog.tsx'
import type { VolumeDialogProps } from './volume-dialogs.tsx'

/** The properties of a dialog that acts on an existing snapshot. */
export interface SnapshotDialogProps {
  snapshot: Reply<'snapshot.show'>
  onClose: () => void
}

/** The equivalent of `shoal snapshot create`. */
export function CreateSnapshotDialog({ volume, onClose }: VolumeDialogProps) {
  const { client } = useSession()
  const create = async (field: (name: string) => string) => {
    const name = `${volume.name}@${checkName('snapshot', field('name'))}`
    const body = { snapshots: [name], keep_ms: null, lock_ms: null, freeze: false }
    await client.call('snapshot.create', { body })
    return `Created snapshot ${name}`
  }
  return (
    <Dialog
      title={`Take a snapshot of ${volume.name}`}
      submitLabel="Create"
      onSubmit={create}
      onClose={onClose}
    >
      <label class="field">
        Name
        <input name="name" placeholder="before-upgrade" maxLength={63} {...verbatimInput} />
      </label>
      <p class="muted">
        A snapshot copies no data. It holds what a power failure at this instant would leave.
      </p>
    </Dialog>
  )
}

/** The equivalent of `shoal volume clone`. */
export function CloneSnapshotDialog({ snapshot: { name }, onClose }: SnapshotDialogProps) {
  const { client } = useSession()
  const clone = async (field: (name: string) => string) => {
    const body = { names: [checkNewVolumeName(field('name'))], policy: null }
    await client.call('volume.clone', { params: { name }, body })
    return `Created volume ${body.names[0]} from ${name}`
  }
  return (
    <Dialog title={`Clone ${name}`} submitLabel="Create" onSubmit={clone} onClose={onClose}>
      <label class="field">
        Name of the new volume
        <input name="name" maxLength={63} {...verbatimInput} />
      </label>
      <p class="muted">A clone is writable at once, and uses space only for its changes.</p>
    </Dialog>
  )
}

/** The equivalent of `shoal snapshot delete`: the operator confirms by typing the name. */
export function DeleteSnapshotDialog({ snapshot: { name, clones }, onClose }: SnapshotDialogProps) {
  const { client } = useSession()
  const [typed, setTyped] = useState('')
  const remove = async () => {
    const body = { snapshots: [name], force: false, dry_run: false }
    await client.call('snapshot.delete', { body })
    return `Deleted snapshot ${name}`
  }
  return (
    <Dialog
      title={`Delete ${name}`}
      submitLabel="Delete snapshot"
      isDestructive
      isReady={typed.trim() === name}
      onSubmit={remove}
      onClose={onClose}
    >
      <p>This will destroy snapshot {name}. It cannot be undone.</p>
      {clones.length > 0 && (
        <Callout tone="info">
          Its clones are not affected. Its space is freed when they are flattened or deleted.
        </Callout>
      )}
      <label class="field">
        <span>
          Type <code>{name}</code> to continue
        </span>
        <input onInput={event => setTyped(event.currentTarget.value)} {...verbatimInput} />
      </label>
    </Dialog>
  )
}
