// The projects with their use.
import type { ComponentChildren } from 'preact'
import type { Reply } from '../../../api/contract.ts'
import { formatInterval } from '../../../common/duration.ts'
import { formatProjectLimits } from '../../../common/io-limits.ts'
import { ActionButtons } from '../actions/dialog.tsx'
import { createProject, deleteProject, editProject, toggleSuspension } from '../actions/projects.ts'
import { type Column, PagedTable } from '../components/table.tsx'
import { Card, Facts, FillMeter, PageHeader } from '../components/ui.tsx'
import { slowRefreshMs, useQuery } from '../data/hooks.ts'
import { orDash, show } from '../data/text.ts'

type Project = Reply<'project.create'>

/** Shows how much of a resource a project uses, with its limit if it has one. */
function Use(props: { value: number | null; max: number | null; format?: typeof show.size }) {
  const { value, max, format = (count: number) => count.toLocaleString('en') } = props
  return (
    <div class="use">
      <span>
        {orDash(value, format)}
        {max !== null && <span class="muted"> of {format(max)}</span>}
      </span>
      {max !== null && <FillMeter share={max === 0 ? 1 : (value ?? 0) / max} />}
    </div>
  )
}

const uses: Record<string, (project: Project) => ComponentChildren> = {
  Used: one => <Use value={one.used} max={one.used_max} format={show.size} />,
  Size: one => <Use value={one.size} max={one.size_max} format={show.size} />,
  Volumes: one => <Use value={one.volumes} max={one.volumes_max} />,
  Snapshots: one => <Use value={one.snapshots} max={one.snapshots_max} />,
}

const projectColumns: Column<Project>[] = [
  {
    header: 'Name',
    cell: row => (
      <>
        {row.name}
        <div class="muted">
          {row.prefix}*{row.suspended && ', suspended'}
        </div>
      </>
    ),
  },
  ...Object.entries(uses).map(([header, cell], at) => ({ header, cell, class: at ? 'wide' : '' })),
  {
    header: 'In recycle bin',
    class: 'number wide',
    cell: row => orDash(row.used_by_recycle_bin, show.size),
  },
  {
    header: 'Actions',
    class: 'buttons',
    cell: row => (
      <ActionButtons
        subject={row.name}
        actions={[editProject(row), toggleSuspension(row), deleteProject(row)]}
      />
    ),
  },
]

/** Lists the projects. */
export function ProjectsPage() {
  const query = useQuery('project.list', {}, slowRefreshMs)
  const hint = 'A project limits the volumes whose names begin with one prefix.'
  return (
    <>
      <PageHeader title="Projects">
        <ActionButtons actions={[createProject()]} isPrimary />
      </PageHeader>
      <div class="card">
        <PagedTable
          query={query}
          columns={projectColumns}
          rows={query.data}
          keyOf={row => row.name}
          empty={{ icon: 'projects', title: 'There are no projects', hint }}
        />
      </div>
    </>
  )
}

/** Shows what a project uses, and its limits. */
export function ProjectUse({ project }: { project: Project }) {
  const { lock_max_ms: lockMs, used_by_snapshots, used_by_recycle_bin } = project
  const backups = Object.values(project.backup_bytes)
  const facts = {
    ...Object.fromEntries(Object.entries(uses).map(([term, use]) => [term, use(project)])),
    'Used by snapshots': orDash(used_by_snapshots, show.size),
    'Used by recycle bin': orDash(used_by_recycle_bin, show.size),
    Backups: backups.length > 0 && show.size(backups.reduce((sum, bytes) => sum + bytes)),
    'I/O of each volume': formatProjectLimits(project) || false,
    'Longest lock': lockMs !== null && (lockMs === 0 ? 'none allowed' : formatInterval(lockMs)),
  }
  return (
    <Card
      title="Use and limits"
      aside={<span class="muted">The recycle bin counts as used space</span>}
    >
      <Facts facts={facts} />
    </Card>
  )
}
