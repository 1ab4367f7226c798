// The page of one volume: its properties, its live I/O, its snapshots and the actions on it.
import { useState } from 'preact/hooks'
import type { Reply } from '../../api/contract.ts'
import { ShoalError } from '../../common/errors.ts'
import { IoCharts } from '../components/io-charts.tsx'
import { Snapshots } from '../components/snapshots.tsx'
import { Card, Empty, Message, PageHeader, Pending, StateBadge } from '../components/ui.tsx'
import { slowRefreshMs, useQuery, useSession } from '../data/hooks.ts'
import { show } from '../data/text.ts'
import { CreateSnapshotDialog } from '../dialogs/snapshot-dialogs.tsx'
import { DeleteVolumeDialog, ResizeVolumeDialog } from '../dialogs/volume-dialogs.tsx'

type Volume = Reply<'volume.show'>

/** Each action is a button in the header, which opens a dialog that takes `VolumeDialogProps`. */
const actions = [
  { label: 'Take snapshot', Dialog: CreateSnapshotDialog },
  { label: 'Resize', Dialog: ResizeVolumeDialog },
  { label: 'Delete', Dialog: DeleteVolumeDialog, class: 'destructive' },
]

/** Shows the volume `name`. */
export function VolumePage({ name }: { name: string }) {
  const { mayOperate } = useSession()
  const query = useQuery('volume.show', { params: { name } }, slowRefreshMs)
  const [open, setOpen] = useState<(typeof actions)[number] | null>(null)
  const isGone = query.error instanceof ShoalError && query.error.code === 'not_found'
  const volume = isGone ? undefined : query.data
  return (
    <>
      <a class="back" href="#/volumes">
        ← Volumes
      </a>
      <PageHeader title={name} beside={volume && <StateBadge state={volume.state} />}>
        {volume &&
          mayOperate &&
          actions.map(action => (
            <button type="button" class={action.class} onClick={() => setOpen(action)}>
              {action.label}
            </button>
          ))}
      </PageHeader>
      {volume ? <Sections volume={volume} /> : <Pending query={query} />}
      {volume && open && <open.Dialog volume={volume} onClose={() => setOpen(null)} />}
    </>
  )
}

function Sections({ volume }: { volume: Volume }) {
  return (
    <>
      <Properties volume={volume} />
      {volume.attached ? (
        <IoCharts volume={volume.name} />
      ) : (
        <div class="card">
          <Empty icon="overview" title="The volume is not in use">
            <Message text={`to use it, run this on a peer: shoal attach ${volume.name}`} />
          </Empty>
        </div>
      )}
      <Snapshots key={volume.name} volume={volume.name} />
    </>
  )
}

function Properties({ volume }: { volume: Volume }) {
  const { used, stored, attachments, conversion } = volume
  const space = (bytes: number | null) =>
    bytes === null ? '–' : `${volume.used_is_estimate ? 'About ' : ''}${show.size(bytes)}`
  const labels = Object.entries(volume.labels)
  const uses = attachments.map(
    one => `${one.peer} (${one.via}${one.read_only ? ', read-only' : ''})`,
  )
  const facts = {
    Size: show.size(volume.size),
    Used: space(used),
    'On disks': space(stored),
    Policy: conversion
      ? `${conversion.from} to ${conversion.to}, ${conversion.percent} % done`
      : volume.policy,
    Redundancy: volume.redundancy,
    ...(volume.parent && { 'Clone of': volume.parent.snapshot }),
    'Block size': show.size(volume.block_size),
    'In use on': uses.join(', ') || '–',
    Created: new Date(volume.created_at).toLocaleDateString('en', { dateStyle: 'medium' }),
  }
  return (
    <Card title="Properties">
      <dl class="facts">
        {Object.entries(facts).map(([term, value]) => (
          <div>
            <dt>{term}</dt>
            <dd>{value}</dd>
          </div>
        ))}
        {volume.exports.map(({ peer, uri }) => (
          <div class="whole">
            <dt>NBD export on {peer}</dt>
            <dd>
              <code>{uri}</code>
            </dd>
          </div>
        ))}
        {labels.length > 0 && (
          <div class="whole">
            <dt>Labels</dt>
            <dd class="tags">
              {labels.map(pair => (
                <span class="tag neutral">{pair.join('=')}</span>
              ))}
            </dd>
          </div>
        )}
      </dl>
    </Card>
  )
}
