// The first page: health with the next step, the key counts, live I/O, capacity, tasks and events.
import type { Reply } from '../../../api/contract.ts'
import { Card, Empty, Meter, PageHeader, Pending } from '../components/ui.tsx'
import { slowRefreshMs, useQuery, useSession, useStatus } from '../data/hooks.ts'
import { refreshMs } from '../data/session.ts'
import { show, showUsed } from '../data/text.ts'
import { Health } from '../panels/health.tsx'
import { EventList, TaskList } from '../panels/lists.tsx'
import { CapacityCharts, IoCharts } from '../panels/trends.tsx'
import { VolumeLink } from './volumes.tsx'

type Status = Reply<'status.show'>

const tasksShown = 3
const eventsShown = 5
const volumesShown = 5

/** Shows the state of the whole cluster. */
export function OverviewPage() {
  const status = useStatus()
  const { events } = useSession()
  return (
    <>
      <PageHeader title="Overview" />
      <Health status={status} />
      <Tiles status={status} />
      <IoCharts />
      <div class="columns">
        <div>
          <Capacity />
          <Card title="Tasks" aside={<a href="#/tasks">All tasks</a>}>
            <TaskList tasks={status.tasks.slice(0, tasksShown)} />
          </Card>
        </div>
        <div>
          <TopVolumes title="Largest volumes" sort="used" />
          <TopVolumes title="Busiest volumes" sort="iops" />
          <Card title="Recent events" aside={<a href="#/events">All events</a>}>
            {events && <EventList events={events.slice(-eventsShown).reverse()} />}
          </Card>
        </div>
      </div>
    </>
  )
}

function Tiles({ status: { capacity, peers, disks, volumes } }: { status: Status }) {
  const policy = capacity.policies.find(one => one.name === 'default') ?? capacity.policies[0]
  const notUp = peers.filter(peer => peer.state !== 'up')
  const unwell = [
    volumes.blocked > 0 && `${volumes.blocked} blocked`,
    volumes.degraded > 0 && `${volumes.degraded} degraded`,
  ].filter(Boolean)
  return (
    <div class="tiles">
      <Tile
        page="policies"
        title="Available space"
        value={policy?.available == null ? '–' : show.size(policy.available)}
        detail={policy ? `With policy ${policy.name}` : 'No policy yet'}
      />
      <Tile
        page="peers"
        title="Peers up"
        value={`${peers.length - notUp.length} of ${peers.length}`}
        detail={notUp.map(peer => `${peer.name} ${peer.state}`).join(', ') || 'All are responding'}
        isAmiss={notUp.length > 0}
      />
      <Tile
        page="disks"
        title="Disks in"
        value={`${disks.in} of ${disks.total}`}
        detail={`${show.size(capacity.total)} raw on live disks`}
        isAmiss={disks.down > 0}
      />
      <Tile
        page={unwell.length > 0 ? 'volumes?sort=state' : 'volumes'}
        title="Volumes"
        value={String(volumes.total)}
        detail={unwell.join(', ') || (volumes.total > 0 ? 'All replicas in sync' : 'None yet')}
        isAmiss={unwell.length > 0}
      />
    </div>
  )
}

function Tile(
  props: Record<'page' | 'title' | 'value' | 'detail', string> & { isAmiss?: boolean },
) {
  return (
    <a class="card tile" href={`#/${props.page}`}>
      <span class="muted">{props.title}</span>
      <strong>{props.value}</strong>
      <span class={props.isAmiss ? 'warn toned' : 'muted'}>{props.detail}</span>
    </a>
  )
}

function Capacity() {
  const query = useQuery('capacity.show', {}, slowRefreshMs)
  if (query.data?.policies.length) return <CapacityCharts policies={query.data.policies} />
  return (
    <Card title="Capacity">
      {query.data ? (
        <Empty icon="volumes" title="There is no policy yet">
          Add disks on the page of a peer. The first volume creates the default policy.
        </Empty>
      ) : (
        <Pending query={query} />
      )}
    </Card>
  )
}

/** The volumes that use the most space, or that have the most I/O. */
function TopVolumes({ title, sort }: { title: string; sort: 'used' | 'iops' }) {
  const search = { sort, descending: true, limit: volumesShown }
  const query = useQuery(
    'volume.search',
    { query: search },
    sort === 'used' ? slowRefreshMs : refreshMs,
  )
  const rows = query.data?.volumes.filter(row => row[sort]) ?? []
  return (
    <Card title={title} aside={<a href={`#/volumes?sort=-${sort}`}>All volumes</a>}>
      {!query.data && <Pending query={query} />}
      <ul class="rows">
        {rows.map(row => (
          <li key={row.name} class="top">
            <VolumeLink {...row} />
            <Meter share={row[sort]! / rows[0]![sort]!} />
            <span>{sort === 'used' ? showUsed(row) : `${show.count(row.iops!)} IOPS`}</span>
          </li>
        ))}
        {query.data && rows.length === 0 && (
          <li class="muted">{sort === 'used' ? 'No volume holds data' : 'No volume has I/O'}</li>
        )}
      </ul>
    </Card>
  )
}
