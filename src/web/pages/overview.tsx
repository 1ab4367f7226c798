// The first page: health with the next step, the key counts, live I/O, capacity, tasks and events.
import type { Reply } from '../../api/contract.ts'
import { Icon } from '../components/icon.tsx'
import { IoCharts } from '../components/io-charts.tsx'
import { EventList, TaskList } from '../components/lists.tsx'
import { Card, Empty, FillMeter, Message, PageHeader, Pending } from '../components/ui.tsx'
import { slowRefreshMs, useQuery, useSession, useStatus } from '../data/hooks.ts'
import { counted, show } from '../data/text.ts'

type Status = Reply<'status.show'>
type Policy = Reply<'capacity.show'>['policies'][number]

const tasksShown = 3
const eventsShown = 7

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
        <Card title="Recent events" aside={<a href="#/events">All events</a>}>
          {events && <EventList events={events.slice(-eventsShown).reverse()} />}
        </Card>
      </div>
    </>
  )
}

const severities = ['error', 'warn', 'ok']

function Health({ status: { health, reasons, cluster } }: { status: Status }) {
  const count = (severity: string) => reasons.filter(one => one.severity === severity).length
  const problems = [
    count('error') > 0 && counted(count('error'), 'error'),
    count('warn') > 0 && counted(count('warn'), 'warning'),
  ].filter(Boolean)
  const sorted = reasons.toSorted(
    (a, b) => severities.indexOf(a.severity) - severities.indexOf(b.severity),
  )
  return (
    <section class={`card health ${health}`} aria-label="Health">
      <header>
        <Icon name={health} />
        <h2 aria-live="polite">
          {health === 'ok' ? 'The cluster is healthy' : `The cluster has ${problems.join(' and ')}`}
        </h2>
        <span class="muted">{cluster.leader ? `Leader ${cluster.leader}` : 'No leader'}</span>
      </header>
      {sorted.length > 0 && (
        <ul class="rows">
          {sorted.map(({ code, severity, message, next }) => (
            <li class="reason">
              <span class={`tag ${severity === 'ok' ? 'neutral' : severity}`}>{code}</span>
              <div>
                <strong>
                  <Message text={message} />
                </strong>
                <p class="muted">
                  <Message text={`Next: ${next}`} />
                </p>
              </div>
            </li>
          ))}
        </ul>
      )}
    </section>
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
        page="topology"
        title="Available space"
        value={policy?.available == null ? '–' : show.size(policy.available)}
        detail={policy ? `With policy ${policy.name}` : 'No policy yet'}
      />
      <Tile
        page="topology"
        title="Peers up"
        value={`${peers.length - notUp.length} of ${peers.length}`}
        detail={notUp.map(peer => `${peer.name} ${peer.state}`).join(', ') || 'All are responding'}
        isAmiss={notUp.length > 0}
      />
      <Tile
        page="topology"
        title="Disks in"
        value={`${disks.in} of ${disks.total}`}
        detail={`${show.size(capacity.total)} raw on live disks`}
      />
      <Tile
        page="volumes"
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
  const policies = query.data?.policies
  return (
    <Card title="Usable capacity">
      {!policies && <Pending query={query} />}
      {policies?.length === 0 && (
        <Empty icon="volumes" title="There is no policy yet">
          <Message text="add disks, then: shoal policy create default" />
        </Empty>
      )}
      <ul class="rows">
        {policies?.map(policy => (
          <PolicyRow key={policy.name} policy={policy} />
        ))}
      </ul>
    </Card>
  )
}

function PolicyRow({ policy }: { policy: Policy }) {
  const { used, available, limited_by: limit } = policy
  const usable = (used ?? 0) + (available ?? 0)
  const measured = (bytes: number | null) =>
    bytes === null ? 'Unknown' : `${policy.used_is_estimate ? 'About ' : ''}${show.size(bytes)}`
  return (
    <li class="task">
      <div class="line">
        <strong>{policy.name}</strong>
        <span class="muted">{policy.redundancy}</span>
        <span class="end">
          {measured(used)} {used !== null && available !== null && `of ${show.size(usable)}`} used
        </span>
      </div>
      <FillMeter share={used === null || available === null || usable === 0 ? 0 : used / usable} />
      <div class="line muted">
        <span>
          {available === null ? 'A disk has not reported yet' : `${show.size(available)} available`}
          {limit && `, limited by disk ${limit.disk} on ${limit.peer}`}
        </span>
        <span class="end">
          {measured(policy.stored)} on disks, {show.size(policy.provisioned)} provisioned
        </span>
      </div>
    </li>
  )
}
