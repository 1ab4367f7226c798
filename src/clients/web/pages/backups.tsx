// The backup jobs, restores and targets, and the page that lists the backups in one target.
import type { Reply } from '../../../api/contract.ts'
import { formatInterval } from '../../../common/duration.ts'
import { formatBackupRetention } from '../../../common/retention.ts'
import * as actions from '../actions/backups.tsx'
import { ActionButtons } from '../actions/dialog.tsx'
import { type NamedSchedule, namedScheduleActions } from '../actions/schedules.tsx'
import { JobState } from '../components/job.tsx'
import { type Column, FirstRowsNote, Table, useFirstRows } from '../components/table.tsx'
import { BackLink, Card, PageHeader, SearchField, StateBadge } from '../components/ui.tsx'
import { useChoices, useTargetNames } from '../data/choices.ts'
import { slowRefreshMs, useQuery, useSession } from '../data/hooks.ts'
import { orDash, show, showTime } from '../data/text.ts'

/**
 * The interval at which the list of backups is refreshed. Listing a bucket is slow, and its
 * provider may charge for it.
 */
const bucketRefreshMs = 300_000

const noOwnTargetHint = 'An administrator must give your project a backup target.'

type Job = Reply<'backup.status'>['backups'][number]

const jobColumns: Column<Job>[] = [
  { header: 'Volume', cell: row => <a href={`#/volumes/${row.volume}`}>{row.volume}</a> },
  {
    header: 'Target',
    class: 'wide',
    cell: row => <a href={`#/backups/${row.target}?match=${row.volume}`}>{row.target}</a>,
  },
  { header: 'State', cell: row => <JobState job={row} /> },
  {
    header: 'Schedule',
    class: 'wide',
    cell: ({ schedule, named_schedules }) => {
      const own =
        schedule &&
        `Every ${formatInterval(schedule.every_ms)}, kept for ${formatBackupRetention(schedule)}`
      return orDash([...named_schedules, ...(own ? [own] : [])].join('; '))
    },
  },
  { header: 'Latest', class: 'wide short', cell: row => orDash(row.last?.started_at, showTime) },
  { header: 'Next', class: 'wide short', cell: row => orDash(row.next_at, showTime) },
]

/** Returns `columns`, followed by the actions on each job and its schedules. */
function useJobColumns(columns: Column<Job>[]): Column<Job>[] {
  const mayEdit = useSession().may('admin')
  const named = useQuery('named_schedule.list', mayEdit ? {} : null, slowRefreshMs).data ?? []
  const cell = (job: Job) => (
    <JobActions job={job} named={named.filter(one => job.named_schedules.includes(one.name))} />
  )
  return [...columns, { header: 'Actions', class: 'buttons', cell }]
}

function JobActions({ job, named }: { job: Job; named: NamedSchedule[] }) {
  const { volume, target, state, schedule } = job
  const hasWork = ['waiting', 'running', 'failed'].includes(state)
  const own = schedule
    ? [actions.editBackupSchedule(job, schedule), actions.unscheduleBackups(job)]
    : []
  // The buttons of several schedules are told apart by their names.
  const isOnly = named.length === 1 && !schedule
  const ofNamed = named.flatMap(one =>
    namedScheduleActions(one).map(action => ({
      ...action,
      label: `${action.label} ${isOnly ? 'schedule' : one.name}`,
    })),
  )
  const ofOwn = own.map(action => ({ ...action, label: `${action.label} schedule` }))
  const offered = [hasWork && actions.cancelJob(volume, 'backup', target), ...ofOwn, ...ofNamed]
  return <ActionButtons subject={`of ${volume} to ${target}`} actions={offered} />
}

function cancellationOf({ state, into, has_clients }: Reply<'backup.restore'>) {
  if (state === 'incomplete') return 'notice'
  if (has_clients) return 'copying'
  return into === 'new_volume' ? 'restore' : 'restore_in_place'
}

const restoreColumns: Column<Reply<'backup.restore'>>[] = [
  { header: 'Volume', cell: row => row.volume },
  { header: 'Backup', class: 'wide', cell: row => row.backup },
  { header: 'State', cell: row => <JobState job={row} /> },
  {
    header: 'Actions',
    class: 'buttons',
    cell: row => (
      <ActionButtons
        subject={`restore of ${row.volume}`}
        actions={[actions.cancelJob(row.volume, cancellationOf(row))]}
      />
    ),
  },
]

const targetColumns: Column<Reply<'backup_target.add'>>[] = [
  { header: 'Name', cell: row => <a href={`#/backups/${row.name}`}>{row.name}</a> },
  { header: 'Location', class: 'wide', cell: row => <code>{row.url}</code> },
  { header: 'Endpoint', class: 'wide', cell: row => orDash(row.endpoint) },
  { header: 'Encrypted', cell: row => (row.encrypted ? 'Yes' : 'No') },
  {
    header: 'Actions',
    class: 'buttons',
    cell: row => <ActionButtons subject={row.name} actions={[actions.removeTarget(row)]} />,
  },
]

/** Lists the jobs that match the search, the failed ones first, and the targets. */
export function BackupsPage() {
  const search = useFirstRows()
  const jobs = useQuery('backup.status', { query: search })
  const names = useTargetNames()
  const columns = useJobColumns(jobColumns)
  const { isScoped } = useSession()
  const starts =
    names.length > 0 ? [actions.createBackup(names), actions.scheduleBackups(names)] : []
  const restores = jobs.data?.restores ?? []
  return (
    <>
      <PageHeader title="Backups">
        <SearchField label="Search jobs" />
        <ActionButtons actions={[...starts, actions.addBucket()]} isPrimary />
      </PageHeader>
      <Card title="Jobs">
        <Table
          query={jobs}
          columns={columns}
          rows={jobs.data?.backups}
          keyOf={row => `${row.volume} ${row.target}`}
          empty={{
            icon: 'backups',
            title: search.match ? 'No job matches' : 'No volume is backed up',
          }}
        />
        <FirstRowsNote rows={jobs.data?.backups} />
      </Card>
      {restores.length > 0 && (
        <Card title="Restores">
          <Table
            columns={restoreColumns}
            rows={restores}
            keyOf={row => row.volume}
            empty={{ icon: 'backups', title: 'Nothing is being restored' }}
          />
          <FirstRowsNote rows={restores} />
        </Card>
      )}
      <Card title="Targets">{isScoped ? <OwnTargets names={names} /> : <Targets />}</Card>
    </>
  )
}

function Targets() {
  const query = useQuery('backup_target.list', {}, slowRefreshMs)
  const hint = 'A directory is added on a peer, with shoal backup target add.'
  return (
    <Table
      query={query}
      columns={targetColumns}
      rows={query.data}
      keyOf={row => row.name}
      empty={{ icon: 'backups', title: 'There is no backup target yet', hint }}
    />
  )
}

/** A limited token knows only the names of its project's targets. */
function OwnTargets({ names }: { names: string[] }) {
  const cell = (name: string) => <a href={`#/backups/${name}`}>{name}</a>
  return (
    <Table
      columns={[{ header: 'Name', cell }]}
      rows={names}
      keyOf={name => name}
      empty={{ icon: 'backups', title: 'There is no backup target', hint: noOwnTargetHint }}
    />
  )
}

type Backup = Reply<'backup.list'>[number]

function BackupActions({ backup }: { backup: Backup }) {
  const offered = [actions.restoreBackup(backup, useChoices()), actions.deleteBackup(backup)]
  return <ActionButtons subject={backup.name} actions={offered} />
}

const backupColumns: Column<Backup>[] = [
  { header: 'Backup', cell: row => `${row.volume}@${row.snapshot}` },
  { header: 'Volume', class: 'wide', cell: row => row.owner ?? 'gone' },
  { header: 'State', cell: row => <StateBadge state={row.state} /> },
  { header: 'Taken', class: 'wide below short', cell: row => orDash(row.taken_at, showTime) },
  { header: 'Verified', class: 'wide short', cell: row => orDash(row.verified_at, showTime) },
  { header: 'Kind', class: 'wide', cell: row => (row.sequence === 0 ? 'full' : 'incremental') },
  { header: 'Size', class: 'number wide', cell: row => orDash(row.size, show.size) },
  { header: 'Stored', class: 'number wide', cell: row => orDash(row.stored, show.size) },
  { header: 'Actions', class: 'buttons', cell: row => <BackupActions backup={row} /> },
]

/** Lists the newest backups in the target `name` that match the search. */
export function BackupTargetPage({ name }: { name: string }) {
  const search = useFirstRows()
  const input = { params: { name }, query: { ...search, kept: true } }
  const jobs = useQuery(
    'backup.status',
    { query: { ...search, match: `${name} ${search.match}` } },
    slowRefreshMs,
  )
  const newest = jobs.data?.backups.flatMap(one => one.last?.snapshot ?? []).sort() ?? []
  const query = useQuery('backup.list', input, bucketRefreshMs, newest.join())
  return (
    <>
      <BackLink page="backups" label="Backups" />
      <PageHeader title={name}>
        <SearchField label="Search backups" />
      </PageHeader>
      <div class="card">
        <Table
          query={query}
          columns={backupColumns}
          rows={query.data}
          keyOf={row => row.name}
          empty={{
            icon: 'backups',
            title: search.match ? 'No backup matches' : 'The target has no backups',
          }}
        />
        <FirstRowsNote rows={query.data} />
      </div>
    </>
  )
}

/**
 * The columns of the backup jobs of one volume. Without the volume's name, a phone has room for two
 * of the columns that it otherwise hides.
 */
const ownJobColumns = jobColumns
  .slice(1)
  .map(column =>
    ['Target', 'Latest'].includes(column.header) ? { ...column, class: undefined } : column,
  )
const ownBackupColumns: Column<Backup>[] = [
  { header: 'Taken', cell: row => orDash(row.taken_at, showTime) },
  ...backupColumns.filter(column => !['Backup', 'Volume', 'Taken'].includes(column.header)),
]
const newestShown = 5

/** The card of a volume's page that shows its backup jobs, and its newest backups in each target. */
export function VolumeBackups({ volume }: { volume: string }) {
  const query = useQuery('backup.status', { query: { match: volume } })
  const targets = useTargetNames()
  const columns = useJobColumns(ownJobColumns)
  const missing = useSession().isScoped
    ? noOwnTargetHint
    : 'Add a target on the page Backups first.'
  // The search also matches longer names.
  const jobs = query.data?.backups.filter(one => one.volume === volume)
  const starts =
    targets.length > 0
      ? [actions.createBackup(targets, volume), actions.scheduleBackups(targets, volume)]
      : []
  const hint = targets.length > 0 ? undefined : missing
  return (
    <Card title="Backups" aside={<ActionButtons subject={volume} actions={starts} namesRoles />}>
      <Table
        query={query}
        columns={columns}
        rows={jobs}
        keyOf={row => row.target}
        empty={{ icon: 'backups', title: 'The volume is not backed up', hint }}
      />
      {jobs?.map(
        ({ target, last }) =>
          last && <NewestBackups key={`${target} ${last.snapshot}`} {...{ volume, target }} />,
      )}
    </Card>
  )
}

function NewestBackups({ volume, target }: { volume: string; target: string }) {
  const input = { params: { name: target }, query: { volume, kept: true, limit: newestShown } }
  const query = useQuery('backup.list', input, bucketRefreshMs)
  return (
    <>
      <h3 class="subheading">
        Newest in {target} <a href={`#/backups/${target}?match=${volume}`}>Show all</a>
      </h3>
      <Table
        query={query}
        columns={ownBackupColumns}
        rows={query.data?.filter(one => one.owner === volume)}
        keyOf={row => row.name}
        empty={{ icon: 'backups', title: 'The target has no backups of the volume' }}
      />
    </>
  )
}
