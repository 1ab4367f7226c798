// The list of all disks, and the page of one: which drive it is, how worn it is and how it performs.
import type { Reply } from '../../../api/contract.ts'
import { formatDuration } from '../../../common/duration.ts'
import { ActionButtons } from '../actions/dialog.tsx'
import * as hardware from '../actions/hardware.tsx'
import { type Column, PagedTable, useSort } from '../components/table.tsx'
import {
  BackLink,
  Callout,
  Card,
  Facts,
  FillMeter,
  Message,
  PageHeader,
  Pending,
  SearchField,
  StateBadge,
  toneOf,
  useMatch,
} from '../components/ui.tsx'
import { foundData, slowRefreshMs, useQuery, useSession, useStatus } from '../data/hooks.ts'
import { counted, orDash, show, showTime } from '../data/text.ts'
import { IoCharts } from '../panels/trends.tsx'

type Disk = Reply<'disk.show'>

/** A disk with the used share of its capacity, from 0 to 1. */
export type FilledDisk = Disk & { fill: number | null }

/** Returns all disks. One whose peer is down counts as down, although its record stays `in`. */
export function useDisks() {
  const query = useQuery('disk.list', {}, slowRefreshMs)
  const spaces = useQuery('capacity.show', {}, slowRefreshMs).data?.disks
  const fills = new Map(spaces?.map(space => [space.id, space.fill]))
  const down = useStatus().peers.flatMap(peer => (peer.state === 'down' ? [peer.name] : []))
  const disks = query.data?.map(disk => ({
    ...disk,
    state: disk.state === 'in' && down.includes(disk.peer) ? 'down' : disk.state,
    fill: fills.get(disk.id) ?? null,
  }))
  return { query, disks }
}

const percent = (value: number) => show.percent(value / 100)

const columns: Column<FilledDisk>[] = [
  { header: 'Disk', sort: 'id', cell: row => <a href={`#/disks/${row.id}`}>Disk&nbsp;{row.id}</a> },
  { header: 'Peer', cell: row => <a href={`#/peers/${row.peer}`}>{row.peer}</a> },
  {
    header: 'State',
    sort: 'state',
    cell: ({ state, health: { verdict } }) => (
      <>
        <StateBadge state={state} />{' '}
        {!['ok', 'unknown'].includes(verdict) && <StateBadge state={verdict} />}
      </>
    ),
  },
  {
    header: 'Drive',
    class: 'wide',
    cell: row => (
      <>
        {[row.model, row.serial].filter(Boolean).join(' · ')}
        <div class="muted">{row.path}</div>
      </>
    ),
  },
  { header: 'Size', class: 'number wide', sort: 'size', cell: row => show.size(row.size) },
  { header: 'Full', class: 'number', sort: 'fill', cell: row => orDash(row.fill, show.percent) },
  {
    header: 'Wear',
    class: 'number wide',
    sort: 'wear',
    cell: row => orDash(row.health.wear_percent, percent),
  },
  {
    header: 'Errors',
    class: 'number wide',
    sort: 'errors',
    cell: row => orDash(row.health.media_errors),
  },
  {
    header: 'Latency',
    class: 'number',
    sort: 'latency',
    cell: row => orDash(row.write_us, show.latency),
  },
]

/** Returns a sort key that puts the disks that need attention first. */
function urgencyOf({ state, health }: Disk): number {
  const tones = [toneOf(state), toneOf(health.verdict)]
  return ['error', 'warn', 'info', 'neutral', 'ok'].findIndex(
    tone => tones[0] === tone || (tones[1] === tone && tone !== 'neutral'),
  )
}

const sortValues: Record<string, (disk: FilledDisk) => number | null> = {
  id: disk => disk.id,
  size: disk => disk.size,
  fill: disk => disk.fill,
  wear: disk => disk.health.wear_percent,
  errors: disk => disk.health.media_errors,
  latency: disk => disk.write_us,
}

/** The table of the disks that match the page's search, or of those of one `peer`. */
export function DiskTable({ peer }: { peer?: string }) {
  const { query, disks } = useDisks()
  const isMatch = useMatch()
  const { sort, descending } = useSort()
  const keyOf = (disk: FilledDisk) => (sortValues[sort] ?? urgencyOf)(disk) ?? -1
  const rows = disks
    ?.filter(one => one.peer === (peer ?? one.peer))
    .filter(one => isMatch(`disk ${one.id}`, one.peer, one.state, one.path, one.model, one.serial))
    .sort((a, b) => (descending ? -1 : 1) * (keyOf(a) - keyOf(b)))
  return (
    <PagedTable
      {...{ query, rows }}
      columns={columns.filter(column => !peer || column.header !== 'Peer')}
      keyOf={row => String(row.id)}
      empty={{ icon: 'disks', title: 'No disks', hint: 'A disk is added on the page of its peer.' }}
    />
  )
}

/** Lists all disks, by default with the ones that need attention first. */
export function DisksPage() {
  const count = <span class="muted">{counted(useStatus().disks.total, 'disk')}</span>
  return (
    <>
      <PageHeader title="Disks" beside={count}>
        <SearchField label="Search disks" />
      </PageHeader>
      <div class="card">
        <DiskTable />
      </div>
    </>
  )
}

/** Shows the disk whose ID is `name`. */
export function DiskPage({ name }: { name: string }) {
  const query = useQuery('disk.show', { params: { id: Number(name) } })
  const disk = foundData(query)
  return (
    <>
      <BackLink page="disks" label="Disks" />
      {disk ? <DiskDetails known={disk} /> : <Pending query={query} />}
    </>
  )
}

function DiskDetails({ known }: { known: Disk }) {
  // Only the disk's own peer knows why it is out of service.
  const own = useQuery('disk.show', { peer: known.peer, params: { id: known.id } })
  const disk = own.data && !own.error ? own.data : known
  const isPeerDown = useStatus().peers.some(one => one.name === disk.peer && one.state === 'down')
  const isServing = !isPeerDown && !hardware.hasFailed(disk) && disk.state !== 'out'
  const actions = [
    isServing && hardware.checkDisk(disk),
    isServing && hardware.toggleDrain(disk),
    !isPeerDown && disk.state !== 'out' && hardware.replaceDisk(disk),
    disk.state === 'out' ? hardware.addDisk(disk.peer) : hardware.removeDisk(disk),
  ]
  const state = isPeerDown && disk.state === 'in' ? 'down' : disk.state
  return (
    <>
      <PageHeader title={`Disk ${disk.id}`} beside={<StateBadge state={state} />}>
        <ActionButtons actions={actions} />
      </PageHeader>
      {isPeerDown && <Callout tone="error">Its peer {disk.peer} is down.</Callout>}
      {disk.state === 'unfit' && (
        <Callout tone="warn">
          The disk is being rebuilt from the other replicas, and then serves again by itself.
        </Callout>
      )}
      {(hardware.hasFailed(disk) || (disk.reason && disk.state !== 'unfit')) && (
        <Callout tone="error">
          <strong>The drive is {hardware.describeDrive(disk)}.</strong>
          <p>{disk.reason && <Message text={disk.reason} />}</p>
        </Callout>
      )}
      <Drive disk={disk} />
      <Usage disk={disk} />
      <IoCharts disk={disk.id} />
    </>
  )
}

function Drive({ disk }: { disk: Disk }) {
  const { verdict, why_unknown, wear_out_date, new_media_errors: added, ...health } = disk.health
  const wearOut = wear_out_date ? `, 100 % around ${wear_out_date}` : ''
  const facts = {
    Peer: <a href={`#/peers/${disk.peer}`}>{disk.peer}</a>,
    Model: orDash(disk.model),
    'Serial number': orDash(disk.serial),
    Class: disk.class,
    SMART: <StateBadge state={verdict} />,
    Wear: orDash(health.wear_percent, wear => percent(wear) + wearOut),
    'Spare blocks': orDash(health.spare_percent, percent),
    'Media errors': orDash(
      health.media_errors,
      all => `${all}${added ? `, ${added} in the last day` : ''}`,
    ),
    Temperature: orDash(health.temperature_celsius, celsius => `${celsius} °C`),
    'Powered on': orDash(health.power_on_hours, hours => formatDuration(3_600_000 * hours)),
  }
  return (
    <Card
      title="Drive"
      aside={why_unknown && <span class="muted">No SMART data: {why_unknown}</span>}
    >
      <Facts facts={facts}>
        <div class="whole">
          <dt>Path</dt>
          <dd>
            <code>{disk.path}</code>
          </dd>
        </div>
      </Facts>
    </Card>
  )
}

function Usage({ disk }: { disk: Disk }) {
  const load = useSession().io.latest?.disks.find(one => one.id === disk.id)
  const spaces = useQuery('capacity.show', {}, slowRefreshMs).data?.disks
  const fill = spaces?.find(one => one.id === disk.id)?.fill ?? null
  const facts = {
    Size: show.size(disk.size),
    Used: orDash(disk.used, show.size),
    Full: (
      <>
        {orDash(fill, show.percent)}
        <FillMeter share={fill ?? 0} />
      </>
    ),
    Replicas: disk.groups,
    'Sole replicas': disk.only_copies,
    Writing: orDash(load?.write_bytes_per_second, show.throughput),
    'Write latency': orDash(load?.write_us ?? disk.write_us, show.latency),
    'Read latency': orDash(load?.read_us, show.latency),
    Queued: orDash(load?.queued),
    'Last scrub': orDash(disk.scrubbed_at, showTime),
    Labels: orDash(disk.labels.join(', ')),
  }
  return (
    <Card title="Usage">
      <Facts facts={facts} />
    </Card>
  )
}
