// The actions on projects.
import type { Reply } from '../../../api/contract.ts'
import { formatInterval } from '../../../common/duration.ts'
import { checkName } from '../../../common/names.ts'
import { type ProjectLimitValues, projectLimits } from '../../../common/project-limits.ts'
import { formatExactSize } from '../../../common/units.ts'
import type { Action, Field, Form } from '../data/action.ts'

type Project = Reply<'project.create'>

const usedHint = 'Above it, nothing can be created or enlarged. No write fails.'

const ioFields = [
  ['iops_max', 'Requests per second of a volume', String],
  ['bandwidth_max', 'Bytes per second of a volume', formatExactSize],
  ['read_iops_max', 'Reads per second', String],
  ['read_bandwidth_max', 'Bytes read per second', formatExactSize],
  ['write_iops_max', 'Writes per second', String],
  ['write_bandwidth_max', 'Bytes written per second', formatExactSize],
  ['burst_ms', 'Burst', formatInterval],
] as const

/** Returns the form fields for the limits of a project. An empty field stands for no limit. */
function limitFields(project?: Project): Field[] {
  const text = (value: number | null | undefined, format: (value: number) => string) =>
    value === null || value === undefined ? '' : format(value)
  const lock = (ms: number) => (ms === 0 ? '0s' : formatInterval(ms))
  const fields: Field[] = [
    { name: 'size_max', label: 'Sum of sizes', initial: text(project?.size_max, formatExactSize) },
    {
      name: 'used_max',
      label: 'Used space',
      initial: text(project?.used_max, formatExactSize),
      hint: usedHint,
    },
    { name: 'volumes_max', label: 'Volumes', initial: text(project?.volumes_max, String) },
    { name: 'snapshots_max', label: 'Snapshots', initial: text(project?.snapshots_max, String) },
    { name: 'lock_max_ms', label: 'Longest lock', initial: text(project?.lock_max_ms, lock) },
    ...ioFields.map(([name, label, format]) => ({
      name,
      label,
      initial: text(project?.[name], format),
    })),
    { name: 'policies', label: 'Policies', initial: project?.policies?.join(', ') ?? '' },
  ]
  const images: Field = {
    name: 'images',
    label: 'May clone',
    initial: project?.images.join(', ') ?? '',
    hint: 'Snapshots outside the project. A volume stands for all of its snapshots.',
    isOptional: true,
  }
  return [...fields.map(field => ({ ...field, placeholder: 'no limit', isOptional: true })), images]
}

/** Returns the limits that the operator has changed. Null removes one. */
function limitsOf(form: Form) {
  const values: ProjectLimitValues = {}
  for (const { field, parse } of projectLimits)
    if (form.isChanged(field)) values[field] = form.optional(field, parse)
  const policies = form.isSet('policies') ? form.list('policies') : null
  return {
    ...values,
    ...(form.isChanged('policies') && { policies }),
    ...(form.isChanged('images') && { images: form.list('images') }),
  }
}

/** Returns the command-line flags that make the same changes. */
function limitFlags(form: Form): string {
  const numbers = projectLimits
    .filter(({ field }) => form.isChanged(field))
    .map(({ field, flag }) => ` --${flag} ${form.isSet(field) ? form.word(field) : 'none'}`)
  const policies = ` --policy ${form.list('policies').join() || 'any'}`
  const images = ` --image ${form.list('images').join() || 'none'}`
  return (
    numbers.join('') +
    (form.isChanged('policies') ? policies : '') +
    (form.isChanged('images') ? images : '')
  )
}

/** Returns the console's action for `shoal project create`. */
export function createProject(): Action {
  const hint = 'The volumes whose names begin with it belong to the project.'
  return {
    label: 'Create project',
    title: 'Create a project',
    submitLabel: 'Create',
    role: 'admin',
    fields: [
      { name: 'name', label: 'Name', placeholder: 'lab' },
      { name: 'prefix', label: 'Prefix', placeholder: 'NAME-', hint, isOptional: true },
      ...limitFields(),
    ],
    command: form =>
      `shoal project create ${form.word('name')}${form.flags({ prefix: 'prefix' })}${limitFlags(form)}`,
    run: async (client, form) => {
      const name = form.parse('name', text => checkName('project', text))
      const prefix = form.optional('prefix', text => checkName('prefix', text))
      await client.call('project.create', { body: { name, prefix, ...limitsOf(form) } })
      return `Created project ${name}`
    },
  }
}

/** Returns the console's action for `shoal project set`. */
export function editProject(project: Project): Action {
  const { name } = project
  return {
    label: 'Limits',
    title: `Change the limits of ${name}`,
    submitLabel: 'Save',
    role: 'admin',
    description: 'A limit below the current use deletes nothing. The recycle bin counts.',
    fields: limitFields(project),
    command: form => `shoal project set ${name}${limitFlags(form)}`,
    run: async (client, form) => {
      await client.call('project.set', { params: { name }, body: limitsOf(form) })
      return `Changed the limits of ${name}`
    },
  }
}

/** Returns the console's action for `shoal project suspend`, or for `resume` if the project is suspended. */
export function toggleSuspension({ name, suspended }: Project): Action {
  const label = suspended ? 'Resume' : 'Suspend'
  return {
    label,
    title: `${label} project ${name}`,
    role: 'admin',
    isDestructive: !suspended,
    description: suspended
      ? 'Its tokens and its volumes work again at once.'
      : 'Its tokens are refused, and reads and writes of its volumes fail. Its data stays.',
    confirm: () => (suspended ? null : name),
    command: () => `shoal project ${label.toLowerCase()} ${name}`,
    run: async client => {
      await client.call('project.set', { params: { name }, body: { suspended: !suspended } })
      return `${suspended ? 'Resumed' : 'Suspended'} project ${name}`
    },
  }
}

/** Returns the console's action for `shoal project delete`. */
export function deleteProject({ name }: Project): Action {
  let shownPlan: string | undefined
  return {
    label: 'Delete',
    title: `Delete project ${name}`,
    role: 'admin',
    isDestructive: true,
    description: 'By default its volumes remain, without its limits.',
    fields: [
      {
        name: 'volumes',
        label: 'Destroy its volumes, and end its tokens and exports',
        type: 'checkbox',
      },
      { name: 'backups', label: 'With the volumes, delete its backups', type: 'checkbox' },
    ],
    preview: async (client, form) => {
      if (!form.isSet('volumes')) return null
      const body = { with_backups: form.isSet('backups'), dry_run: true }
      const { effects, plan } = await client.call('project.remove', { params: { name }, body })
      shownPlan = plan
      return `This will ${effects.join('; ')}.`
    },
    confirm: form => (form.isSet('volumes') ? name : null),
    command: form =>
      `shoal project delete ${name}${form.isSet('volumes') ? form.flags({ 'with-volumes': 'volumes', 'with-backups': 'backups' }) : ''}`,
    run: async (client, form) => {
      const params = { name }
      if (!form.isSet('volumes'))
        return client.call('project.delete', { params }).then(() => `Deleted project ${name}`)
      await client.call('project.remove', {
        params,
        body: { with_backups: form.isSet('backups'), confirm: name, accept: shownPlan },
      })
      return `Removing project ${name}`
    },
  }
}
