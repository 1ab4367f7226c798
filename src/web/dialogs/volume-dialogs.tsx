// The dialogs that create, resize, delete and restore a volume, with the checks of the matching commands.
import { useState } from 'preact/hooks'
import type { Reply } from '../../api/contract.ts'
import { defaults } from '../../common/defaults.ts'
import { formatInterval } from '../../common/duration.ts'
import { checkNewVolumeName } from '../../common/names.ts'
import { parseSize } from '../../common/units.ts'
import { Callout, Message } from '../components/ui.tsx'
import { useQuery, useSession, useStatus } from '../data/hooks.ts'
import { counted, show } from '../data/text.ts'
import { Dialog, Select, SizeField, verbatimInput } from './dialog.tsx'

/** The properties of a dialog that acts on an existing volume. */
export interface VolumeDialogProps {
  volume: Reply<'volume.show'>
  onClose: () => void
}

/** The equivalent of `shoal volume create`. */
export function CreateVolumeDialog({ onClose }: { onClose: () => void }) {
  const { client } = useSession()
  const policies = useStatus().capacity.policies.map(policy => policy.name)
  const create = async (field: (name: string) => string) => {
    const body = {
      name: checkNewVolumeName(field('name')),
      size: parseSize(field('amount') + field('unit')),
      policy: field('policy'),
      block_size: defaults.blockSize,
    }
    return `Created volume ${(await client.call('volume.create', { body })).name}`
  }
  return (
    <Dialog title="Create a volume" submitLabel="Create" onSubmit={create} onClose={onClose}>
      <label class="field">
        Name
        <input name="name" placeholder="db0" maxLength={63} {...verbatimInput} />
      </label>
      <SizeField label="Size" bytes={parseSize('10GiB')} />
      <div class="field">
        Policy
        <Select
          name="policy"
          label="Policy"
          options={policies}
          first={policies.includes('default') ? 'default' : (policies[0] ?? '')}
        />
      </div>
      {policies.length === 0 && (
        <Callout tone="warn">
          <Message text="the cluster has no policy yet; create one: shoal policy create default" />
        </Callout>
      )}
      <p class="muted">A volume uses space only for the data that has been written to it.</p>
    </Dialog>
  )
}

/** The equivalent of `shoal volume resize`. */
export function ResizeVolumeDialog({ volume, onClose }: VolumeDialogProps) {
  const { client } = useSession()
  const { name } = volume
  const resize = async (field: (name: string) => string) => {
    const body = { size: parseSize(field('amount') + field('unit')) }
    const { size } = await client.call('volume.resize', { params: { name }, body })
    return `Resized ${name} to ${show.size(size)}`
  }
  return (
    <Dialog title={`Resize ${name}`} submitLabel="Resize" onSubmit={resize} onClose={onClose}>
      <SizeField label="New size" bytes={volume.size} />
      <p class="muted">
        The volume has {show.size(volume.size)}. It can grow, also while it is in use, but it can
        never shrink.
      </p>
    </Dialog>
  )
}

/** The equivalent of `shoal volume delete`: the operator confirms by typing the name. */
export function DeleteVolumeDialog({ volume, onClose }: VolumeDialogProps) {
  const { client } = useSession()
  const [typed, setTyped] = useState('')
  const { name, attached } = volume
  const retentionMs = useQuery('cluster.show').data?.volume_retention_ms
  const remove = async () => {
    await client.call('volume.delete', { params: { name } })
    location.hash = '#/volumes'
    return `Deleted volume ${name}`
  }
  return (
    <Dialog
      title={`Delete ${name}`}
      submitLabel="Delete volume"
      isDestructive
      isReady={typed.trim() === name && retentionMs !== undefined}
      onSubmit={remove}
      onClose={onClose}
    >
      <p>
        This will destroy volume {name} and its data. {retentionMs === 0 && 'It cannot be undone.'}
        {!!retentionMs &&
          `It can be restored from the recycle bin for ${formatInterval(retentionMs)}.`}
      </p>
      {volume.protected && <Callout tone="warn">It is protected from deletion.</Callout>}
      {volume.snapshots.length > 0 && (
        <Callout tone="warn">
          This includes its {counted(volume.snapshots.length, 'snapshot')}.
        </Callout>
      )}
      {attached && (
        <Callout tone="warn">
          It is in use on {attached.peer}, and must first be detached or unexported there.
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

/** The equivalent of `shoal volume restore`. */
export function RestoreVolumeDialog(props: {
  volume: Reply<'volume.show_deleted'>
  onClose: () => void
}) {
  const { client } = useSession()
  const { name, former_name } = props.volume
  const restore = async (field: (name: string) => string) => {
    const body = { name: checkNewVolumeName(field('name')) }
    const restored = await client.call('volume.restore', { params: { name }, body })
    return `Restored volume ${restored.name}`
  }
  return (
    <Dialog
      title={`Restore ${name}`}
      submitLabel="Restore volume"
      onSubmit={restore}
      onClose={props.onClose}
    >
      <label class="field">
        Name
        <input name="name" defaultValue={former_name} maxLength={63} {...verbatimInput} />
      </label>
    </Dialog>
  )
}
