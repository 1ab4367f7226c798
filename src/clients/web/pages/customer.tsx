// The lists of a token that is limited to a project or a prefix. It shares the pages of one volume, of the
// exports and of the backups with the other tokens.
import type { Reply } from '../../../api/contract.ts'
import { formatFill } from '../../../common/fill.ts'
import { isSnapshotName } from '../../../common/names.ts'
import { ActionButtons } from '../actions/dialog.tsx'
import { cloneImage, uploadImage } from '../actions/images.tsx'
import { takeSnapshots } from '../actions/snapshots.tsx'
import { createVolume, deleteVolumes, resizeVolume, restoreVolumes } from '../actions/volumes.tsx'
import { type Column, PagedTable, Pager, pageLength, useOffset } from '../components/table.tsx'
import {
  Card,
  Empty,
  ErrorNote,
  Message,
  PageHeader,
  SearchField,
  StateBadge,
  useMatch,
} from '../components/ui.tsx'
import { useChoices } from '../data/choices.ts'
import { adviceInTermsOf } from '../data/form-errors.ts'
import { slowRefreshMs, useQuery, useSession } from '../data/hooks.ts'
import { useParameter } from '../data/route.ts'
import { counted, orDash, show, showTime, showUsed } from '../data/text.ts'
import { TaskList } from '../panels/lists.tsx'
import { ProjectUse } from './projects.tsx'

type Task = Reply<'task.show'>

/** The interval at which the snapshots of an image are read again. Each image needs a request of its own. */
const imageRefreshMs = 60_000

const volumeColumns: Column<Reply<'volume.show'>>[] = [
  { header: 'Name', cell: row => <a href={`#/volumes/${row.name}`}>{row.name}</a> },
  { header: 'State', class: 'wide below', cell: row => <StateBadge state={row.state} /> },
  { header: 'Policy', class: 'wide', cell: row => row.policy },
  { header: 'Size', class: 'number', cell: row => show.size(row.size) },
  { header: 'Used', class: 'number wide', cell: showUsed },
  { header: 'Fill', class: 'number wide', cell: row => orDash(row.fill, formatFill) },
  {
    header: 'Actions',
    class: 'buttons',
    cell: row => (
      <ActionButtons
        subject={row.name}
        actions={[takeSnapshots([row.name]), resizeVolume(row), deleteVolumes([row], true)]}
      />
    ),
  },
]

/** Shows the volumes of the session's token, and the use of the project to which they belong. */
export function OwnVolumesPage() {
  const { prefix } = useSession().user
  const choices = useChoices()
  const { project } = choices
  const [parent] = useParameter('parent')
  const matches = useMatch()
  const query = useQuery('volume.list', {}, slowRefreshMs)
  const all = query.data?.filter(one => one.state !== 'deleting' && one.state !== 'retained')
  const related = parent ? all?.filter(one => one.parent?.snapshot === parent) : all
  const title = project ? `Project ${project.name}` : `Volumes named ${prefix}*`
  return (
    <>
      <PageHeader title={parent ? `Clones of ${parent}` : title}>
        <SearchField label="Search volumes" />
        <ActionButtons actions={[createVolume(choices), uploadImage(choices)]} isPrimary />
      </PageHeader>
      {project && <ProjectUse project={project} />}
      <div class="card">
        <PagedTable
          query={query}
          columns={volumeColumns}
          rows={related?.filter(one => matches(one.name, one.state, one.policy))}
          keyOf={row => row.name}
          empty={{
            icon: 'volumes',
            title: all?.length ? 'No volume matches' : 'There are no volumes yet',
          }}
        />
      </div>
    </>
  )
}

/** Lists the images that an administrator has granted to the project. */
export function ImagesPage() {
  const choices = useChoices()
  const images = choices.project?.images ?? []
  const offset = useOffset()
  return (
    <>
      <PageHeader title="Images">
        <ActionButtons actions={[uploadImage(choices)]} isPrimary />
      </PageHeader>
      <Card title="Granted images">
        {images.length === 0 ? (
          <Empty icon="disks" title="No image has been granted">
            An image that you upload becomes one of your volumes, which you can clone on its page.
          </Empty>
        ) : (
          <ul class="rows">
            {images.slice(offset, offset + pageLength).map(name => (
              <Image key={name} name={name} />
            ))}
          </ul>
        )}
        <Pager total={images.length} />
      </Card>
    </>
  )
}

/** Shows a granted snapshot, or a volume whose snapshots are all granted. */
function Image({ name }: { name: string }) {
  const choices = useChoices()
  const isOne = isSnapshotName(name)
  const usage = false
  const one = useQuery(
    'snapshot.show',
    isOne ? { params: { name }, query: { usage } } : null,
    imageRefreshMs,
  )
  const all = useQuery(
    'snapshot.list',
    isOne ? null : { query: { volume: name, usage } },
    imageRefreshMs,
  )
  const snapshots = one.data ? [one.data] : all.data?.toReversed()
  const newest = snapshots?.[0]
  return (
    <li class="task">
      <div class="line">
        <strong>{name}</strong>
        <span class="end">{newest && show.size(newest.size)}</span>
        <ActionButtons subject={name} actions={[newest && cloneImage(snapshots, choices)]} />
      </div>
      <div class="muted">
        {snapshots && !isOne && `${counted(snapshots.length, 'version')}. `}
        {newest && `${isOne ? 'Taken' : 'The newest was taken'} at ${showTime(newest.created_at)}.`}
      </div>
      <ErrorNote error={one.error ?? all.error} />
    </li>
  )
}

/** The advice of a failed task is for the command line, and this list has no form. */
function adviceOf(hint: string): string {
  return adviceInTermsOf(hint, { command: () => '' })
}

const endedColumns: Column<Task>[] = [
  {
    header: 'Task',
    cell: ({ id, message, error }) => (
      <>
        <Message text={message ?? id} />
        {[error?.why, error?.hint && adviceOf(error.hint)].map(
          text =>
            text && (
              <div class="muted">
                <Message text={text} />
              </div>
            ),
        )}
      </>
    ),
  },
  { header: 'State', cell: row => <StateBadge state={row.state} /> },
  { header: 'Ended', class: 'wide below short', cell: row => showTime(row.ended_at!) },
]

/** Shows the tasks on the token's volumes, and the outcomes of those that its project has started. */
export function OwnTasksPage() {
  const recorded = useQuery('task.list', { query: { recorded: true } })
  const listed = useQuery('task.list').data ?? []
  const unfinished = recorded.data?.filter(one => one.ended_at === undefined) ?? []
  // The work of a recorded task is also listed, under the first part of the task's ID.
  const names = new Set(unfinished.flatMap(({ id }) => [id, id.split('~')[0]]))
  const current = [...unfinished, ...listed.filter(one => !one.started_at && !names.has(one.id))]
  return (
    <>
      <PageHeader title="Tasks" />
      <Card title="Current">{recorded.data && <TaskList tasks={current} />}</Card>
      <Card title="Finished">
        <PagedTable
          query={recorded}
          columns={endedColumns}
          rows={recorded.data?.filter(one => one.ended_at).toReversed()}
          keyOf={row => row.id}
          empty={{ icon: 'tasks', title: 'No task has ended yet' }}
        />
      </Card>
    </>
  )
}

const binColumns: Column<Reply<'volume.list_deleted'>[number]>[] = [
  { header: 'Name', cell: row => row.name },
  { header: 'Size', class: 'number wide', cell: row => show.size(row.size) },
  { header: 'Used', class: 'number', cell: row => orDash(row.used, show.size) },
  { header: 'Deleted', class: 'wide below short', cell: row => showTime(row.deleted_at) },
  { header: 'Expires', class: 'wide short', cell: row => showTime(row.expires_at) },
  {
    header: 'Actions',
    class: 'buttons',
    cell: ({ name }) => <ActionButtons subject={name} actions={[restoreVolumes([name])]} />,
  },
]

/** Lists the token's deleted volumes that can still be restored. */
export function OwnBinPage() {
  const query = useQuery('volume.list_deleted', {}, slowRefreshMs)
  return (
    <>
      <PageHeader title="Recycle bin" />
      <div class="card">
        <PagedTable
          query={query}
          columns={binColumns}
          rows={query.data?.toSorted((a, b) => b.deleted_at.localeCompare(a.deleted_at))}
          keyOf={row => row.name}
          empty={{ icon: 'bin', title: 'The recycle bin is empty' }}
        />
      </div>
    </>
  )
}
