// The page of one volume: its redundancy, properties, use, I/O, snapshots, schedules and backups.

import type { Reply } from '../../../api/contract.ts'
import { formatInterval } from '../../../common/duration.ts'
import { describeFill } from '../../../common/fill.ts'
import { formatLimits } from '../../../common/io-limits.ts'
import { explainDelay } from '../../../common/text/delay.ts'
import * as branches from '../actions/branches.tsx'
import { ActionButtons } from '../actions/dialog.tsx'
import { createTarget } from '../actions/iscsi.ts'
import { createNvmeExport } from '../actions/nvme.ts'
import { type NamedSchedule, namedScheduleActions } from '../actions/schedules.tsx'
import { configureVolume, limitSnapshots } from '../actions/settings.ts'
import * as snapshots from '../actions/snapshots.tsx'
import * as volumes from '../actions/volumes.tsx'
import { PeerLinks } from '../components/peer-links.tsx'
import { type Column, Pager, pageLength, Table, useOffset } from '../components/table.tsx'
import {
  BackLink,
  Callout,
  Card,
  Facts,
  PageHeader,
  Pending,
  StateBadge,
} from '../components/ui.tsx'
import { useChoices } from '../data/choices.ts'
import { foundData, slowRefreshMs, useQuery, useSession, useStatus } from '../data/hooks.ts'
import { counted, orDash, sentence, show, showTiers, showTime } from '../data/text.ts'
import { Target } from '../panels/iscsi.tsx'
import { IoCharts } from '../panels/trends.tsx'
import { VolumeBackups } from './backups.tsx'

type Volume = Reply<'volume.show'>
type Snapshot = Reply<'volume.snapshots'>['snapshots'][number]
type Absence = Reply<'volume.redundancy'>['absent'][number]

/** Shows the volume `name`. */
export function VolumePage({ name }: { name: string }) {
  const query = useQuery('volume.show', { params: { name } }, slowRefreshMs)
  const volume = foundData(query)
  const { isScoped } = useSession()
  return (
    <>
      <BackLink page="volumes" label="Volumes" />
      <PageHeader title={name} beside={volume && <StateBadge state={volume.state} />}>
        {volume && (
          <ActionButtons
            actions={[
              snapshots.takeSnapshots([name]),
              volumes.resizeVolume(volume),
              volumes.deleteVolumes([volume], isScoped),
            ]}
          />
        )}
      </PageHeader>
      {volume ? (
        <>
          {volume.state === 'incomplete' && (
            <Callout tone="warn">
              Do not use this volume. An import, a restore, a stream or a mirror has not finished
              filling it. If the page Tasks shows no such work, that was interrupted: repeat it, or
              delete the volume.
            </Callout>
          )}
          {!isScoped && <Redundancy volume={volume} />}
          <Properties volume={volume} />
          <Uses volume={volume} />
          <Clients name={name} />
          {volume.exports.some(one => one.kind === 'iscsi') && <Target volume={name} />}
          {volume.attached && <Latency name={name} />}
          <IoCharts volume={name} />
          <Snapshots volume={volume} />
          <Schedules volume={volume} />
          <VolumeBackups volume={name} />
        </>
      ) : (
        <Pending query={query} />
      )}
    </>
  )
}

/** Explains a volume that lacks replicas. It renders nothing for a healthy one. */
function Redundancy({ volume: { name, redundancy } }: { volume: Volume }) {
  const { data } = useQuery('volume.redundancy', { params: { name } })
  const isPaused = useStatus().tasks.some(
    task => task.kind === 'rebuild' && task.state === 'paused',
  )
  if (!data || data.available >= data.width) return null
  const { available, width, spare_for_writes: forWrites, spare_for_data: forData } = data
  const noun = redundancy.includes('+') ? 'shard' : 'replica'
  const writes =
    forWrites < 0 ? 'Writes are blocked.' : `Writes block after ${more(forWrites + 1)}.`
  const loss =
    forData < 0 ? 'Some data cannot be read.' : `Data is at risk after ${more(forData + 1)}.`
  return (
    <section aria-label="Redundancy">
      <Callout tone={forWrites < 0 ? 'error' : 'warn'}>
        <strong>
          {data.degraded_groups} of {data.groups} placement groups are degraded, the worst to{' '}
          {available} of {counted(width, noun)}.
        </strong>
        <p>
          {writes} {loss}
        </p>
        <ul>
          {data.absent.map(absence => (
            <li key={absence.disk}>
              <a href={`#/disks/${absence.disk}`}>Disk {absence.disk}</a> on {absence.peer}{' '}
              {describeAbsence(absence)}
            </li>
          ))}
        </ul>
        {data.absent.length === 0 && <p>There are too few eligible disks for its policy.</p>}
        {isPaused && <p>The rebuild is paused.</p>}
      </Callout>
    </section>
  )
}

function more(failures: number): string {
  return counted(failures, 'more failure')
}

function describeAbsence({ cause, rebuild_ms, is_irreplaceable }: Absence): string {
  if (cause === 'resyncing') return 'is catching up.'
  if (cause === 'rebuilding') return 'is out, and its data is being rebuilt on other disks.'
  const why = cause === 'peer_down' ? 'is unreachable, because the peer is down.' : 'is down.'
  if (is_irreplaceable) return `${why} No other disk may take its data, so there is no rebuild.`
  if (rebuild_ms === null) return why
  return `${why} Unless it returns, the rebuild starts at ${showTime(rebuild_ms)} at the earliest.`
}

function Properties({ volume }: { volume: Volume }) {
  const { name, conversion, parent } = volume
  const { isScoped } = useSession()
  const space = (bytes: number) => `${volume.used_is_estimate ? 'About ' : ''}${show.size(bytes)}`
  const parts = useQuery('volume.space', { params: { name } }, slowRefreshMs).data
  const hasParts = parts && (volume.snapshots.length > 0 || parts.live < parts.used)
  const part = (bytes: number) => `${parts?.is_estimate ? 'About ' : ''}${show.size(bytes)}`
  const labels = Object.entries(volume.labels)
  const facts = {
    Size: show.size(volume.size),
    Used: orDash(volume.used, space),
    'File system': volume.fill ? describeFill(volume.fill) : false,
    'Live data': hasParts ? part(parts.live) : false,
    'Only in snapshots': hasParts ? part(parts.snapshots) : false,
    'Being freed': parts?.freeing ? part(parts.freeing) : false,
    'Before compression': volume.logical !== volume.used && orDash(volume.logical, space),
    'On disks': orDash(volume.stored, space),
    Policy: conversion
      ? `${conversion.from} to ${conversion.to}, ${conversion.percent} % done`
      : volume.policy,
    Redundancy: volume.redundancy,
    'Clone of': parent?.snapshot ?? false,
    Expires: volume.expires_at ? showTime(volume.expires_at) : false,
    'Block size': show.size(volume.block_size),
    Shared: volume.shared ? 'Yes' : 'No',
    Compressed: volume.compressed ? 'Yes' : 'No',
    'Read cache': volume.cached && 'On',
    Encrypted: volume.encrypted ? 'Yes' : 'No',
    'Inherited data': parent?.unencrypted ? 'Not encrypted' : false,
    Provisioning: volume.thick ? 'Thick' : 'Thin',
    Weight: String(volume.weight),
    Limits: formatLimits(volume.limits) || 'None',
    'Snapshot limit': volume.snapshot_space_max ?? 'None',
    Protected: volume.protected ? 'Yes' : 'No',
    Created: showTime(volume.created_at),
  }
  const actions = [
    volumes.renameVolume(volume),
    volumes.changePolicy(volume, useChoices()),
    configureVolume(volume, isScoped),
    volumes.toggleSharing(volume),
    volumes.protectVolumes([volume], !volume.protected),
    !isScoped && volumes.scrubVolumes([name]),
    branches.cloneVolume(volume),
    parent && branches.resetClones([name]),
    Boolean(parent ?? volume.expires_at) && branches.changeExpiry(volume),
    parent && !parent.flattening && volumes.flattenVolume(volume),
  ]
  return (
    <Card title="Properties" aside={<ActionButtons subject={name} actions={actions} />}>
      <Facts facts={facts}>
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
      </Facts>
    </Card>
  )
}

/** Shows what the volume's requests wait for. It renders nothing while none completes. */
function Latency({ name }: { name: string }) {
  const io = useQuery('volume.io', { params: { name } }, slowRefreshMs).data
  if (!io?.delay) return null
  const { limit_us, queue_us, disks_us } = io.delay
  const facts = {
    Mean: show.latency(limit_us + queue_us + disks_us),
    'At the limit': show.latency(limit_us),
    Queued: show.latency(queue_us),
    'Disks and network': show.latency(disks_us),
  }
  return (
    <Card title="Latency">
      <Facts facts={facts}>
        <div class="whole">
          <dt>Waits for</dt>
          <dd>{sentence(explainDelay(io.delay, io.disk_write_us))}</dd>
        </div>
      </Facts>
    </Card>
  )
}

function Uses({ volume: { name, attachments, exports, shared } }: { volume: Volume }) {
  const choices = useChoices()
  const { isScoped } = useSession()
  const shares = useQuery('share.list', isScoped ? null : {}, slowRefreshMs).data
  const share = shares?.find(one => one.volume === name)
  const hasService = share !== undefined || exports.some(one => one.kind === 'nvme')
  // The device of a share or an NVMe export belongs to that.
  const devices = attachments.filter(one => one.via !== 'export' && !hasService)
  const rows = [
    ...(share ? [share] : []).map(({ peers, protocol, uri }) => ({
      peer: peers.map(one => one.name).join(','),
      kind: `${protocol.toUpperCase()} share`,
      page: 'shares',
      uri,
      action: null,
    })),
    ...devices.map(({ peer, via, read_only }) => ({
      peer,
      kind: `${via} device${read_only ? ', read-only' : ''}`,
      page: null,
      uri: null,
      action: volumes.detachVolume(name, peer),
    })),
    ...exports.map(one => ({
      ...one,
      kind: `${one.kind} export`,
      page: one.kind === 'nvme' && !isScoped ? 'exports' : null,
      action: volumes.deleteExport(one, isScoped),
    })),
  ]
  const columns: Column<(typeof rows)[number]>[] = [
    { header: 'Peer', cell: row => <PeerLinks names={row.peer} /> },
    {
      header: 'As',
      cell: ({ kind, page }) => (page ? <a href={`#/${page}/${name}`}>{kind}</a> : kind),
    },
    { header: 'Address', class: 'wide below', cell: row => row.uri && <code>{row.uri}</code> },
    {
      header: 'Actions',
      class: 'buttons',
      cell: row => <ActionButtons subject={`${name} on ${row.peer}`} actions={[row.action]} />,
    },
  ]
  const hasTarget = exports.some(one => one.kind === 'iscsi')
  const isFree = !hasTarget && !hasService && (shared || attachments.length === 0)
  const actions = [
    isFree && volumes.attachVolume(name, choices),
    isFree && volumes.exportVolume(name, choices),
    rows.length === 0 && createTarget(name),
    rows.length === 0 && !shared && !isScoped && createNvmeExport(name),
  ]
  return (
    <Card title="In use on" aside={<ActionButtons subject={name} actions={actions} />}>
      <Table
        {...{ columns, rows }}
        keyOf={row => `${row.peer} ${row.kind}`}
        empty={{ icon: 'exports', title: 'The volume is not in use' }}
      />
    </Card>
  )
}

const clientColumns: Column<Reply<'volume.clients'>['clients'][number]>[] = [
  { header: 'Process', cell: row => `${row.pid} (${row.name})` },
  { header: 'Peer', cell: row => <PeerLinks names={row.peer} /> },
  { header: 'Protocol', class: 'wide', cell: row => row.kind },
  { header: 'State', cell: row => (row.fenced ? 'Fenced: stop this process' : 'Connected') },
]

/** Names the processes on the unix sockets of the exports. It renders nothing while there is none. */
function Clients({ name }: { name: string }) {
  const input = { params: { name }, query: {} }
  const rows = useQuery('volume.clients', input, slowRefreshMs).data?.clients ?? []
  if (rows.length === 0) return null
  return (
    <Card title="Clients">
      <Table
        columns={clientColumns}
        rows={rows}
        keyOf={row => `${row.peer} ${row.pid} ${row.kind}`}
        empty={{ icon: 'exports', title: 'No process is connected' }}
      />
    </Card>
  )
}

const snapshotColumns: Column<Snapshot>[] = [
  {
    header: 'Snapshot',
    cell: ({ name, volume, locked_until: lock }) => (
      <>
        {name.slice(volume.length + 1)}
        {lock && Date.parse(lock) > Date.now() && (
          <div class="muted">Locked until {showTime(lock)}</div>
        )}
      </>
    ),
  },
  { header: 'Created', class: 'wide below short', cell: row => showTime(row.created_at) },
  { header: 'Expires', class: 'wide short', cell: row => orDash(row.expires_at, showTime) },
  {
    header: 'Clones',
    class: 'wide',
    cell: ({ name, clone_count }) =>
      clone_count === 0 ? (
        '–'
      ) : (
        <a href={`#/volumes?parent=${name}`}>{counted(clone_count, 'clone')}</a>
      ),
  },
  { header: 'Written', class: 'number wide', cell: row => orDash(row.used, show.size) },
  { header: 'Frees', class: 'number', cell: row => orDash(row.exclusive, show.size) },
  {
    header: 'Actions',
    class: 'buttons',
    cell: row => (
      <ActionButtons
        subject={row.name}
        actions={[
          snapshots.cloneSnapshot(row),
          snapshots.rollBack(row),
          snapshots.editSnapshot(row),
          snapshots.renameSnapshot(row),
          snapshots.deleteSnapshot(row),
        ]}
      />
    ),
  },
]

/** Lists the snapshots of a volume, with their actions. */
function Snapshots({ volume }: { volume: Volume }) {
  const { isScoped } = useSession()
  const page = { offset: useOffset(), limit: pageLength }
  const query = useQuery(
    'volume.snapshots',
    { params: { name: volume.name }, query: page },
    slowRefreshMs,
  )
  return (
    <Card
      title="Snapshots"
      aside={
        <ActionButtons
          subject={`of ${volume.name}`}
          actions={[!isScoped && limitSnapshots(volume)]}
        />
      }
    >
      <Table
        query={query}
        columns={snapshotColumns}
        rows={query.data?.snapshots}
        keyOf={row => row.name}
        empty={{ icon: 'volumes', title: 'The volume has no snapshots' }}
      />
      <Pager total={query.data?.total ?? 0} />
    </Card>
  )
}

/**
 * A schedule on a volume's page. One with a name belongs to all volumes that it selects, so it can be
 * changed there only if it has no others.
 */
type Schedule = Volume['schedules'][number] & Partial<NamedSchedule>

const scheduleColumns: Column<Schedule>[] = [
  {
    header: 'Every',
    cell: row => (
      <>
        {formatInterval(row.every_ms)}
        {row.at && `, at ${row.at} (${row.time_zone})`}
        {row.name && <div class="muted">Schedule {row.name}</div>}
      </>
    ),
  },
  {
    header: 'Keeps',
    cell: row => (row.reset ? 'Nothing: it resets the clone' : showTiers(row.keep)),
  },
  { header: 'Locks for', cell: row => orDash(row.lock_ms, formatInterval) },
  {
    header: 'Actions',
    class: 'buttons',
    cell: row => (
      <ActionButtons
        subject={`schedule ${row.name ?? formatInterval(row.every_ms)}`}
        actions={
          row.name === undefined
            ? [snapshots.editOwnSchedule(row), snapshots.removeSchedule(row)]
            : namedScheduleActions(row as NamedSchedule)
        }
      />
    ),
  },
]

function Schedules({ volume: { name, parent, schedules } }: { volume: Volume }) {
  const actions = [snapshots.addSchedule(name), parent && branches.scheduleResets(name)]
  const add = <ActionButtons subject={`to ${name}`} actions={actions} />
  const named = useQuery('named_schedule.list', {}, slowRefreshMs).data ?? []
  const selecting = named.filter(
    one => !one.kind && one.target === null && one.volumes.includes(name),
  )
  const rows: Schedule[] = [...schedules, ...selecting.map(one => ({ ...one, volume: name }))]
  return (
    <Card title="Schedules" aside={add}>
      <Table
        columns={scheduleColumns}
        rows={rows}
        keyOf={row => `${row.name} ${row.every_ms}`}
        empty={{ icon: 'history', title: 'No snapshots are taken automatically' }}
      />
    </Card>
  )
}
