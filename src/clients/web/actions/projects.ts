// The actions on projects.
import type { Reply } from '../../../api/contract.ts'
import { formatInterval } from '../../../common/duration.ts'
import { checkName } from '../../../common/names.ts'
import { type ProjectLimitValues, projectLimits } from '../../../common/project-limits.ts'
import { formatExactSize } from '../../../common/units.ts'
import type { Action } from '../data/action.ts'
import { type Edit, editAction } from '../data/edit.ts'

type Project = Reply<'project.create'>

const usedHint = 'Above it, nothing can be created or enlarged. No write fails.'

type Limits = ProjectLimitValues & { policies?: string[] | null; images?: string[] }

/** The label of each numeric limit, and the format of its value. */
const captions: Record<keyof ProjectLimitValues, [string, (value: number) => string]> = {
  size_max: ['Sum of sizes', formatExactSize],
  used_max: ['Used space', formatExactSize],
  volumes_max: ['Volumes', String],
  snapshots_max: ['Snapshots', String],
  lock_max_ms: ['Longest lock', ms => (ms === 0 ? '0s' : formatInterval(ms))],
  iops_max: ['Requests per second of a volume', String],
  bandwidth_max: ['Bytes per second of a volume', formatExactSize],
  read_iops_max: ['Reads per second', String],
  read_bandwidth_max: ['Bytes read per second', formatExactSize],
  write_iops_max: ['Writes per second', String],
  write_bandwidth_max: ['Bytes written per second', formatExactSize],
  burst_ms: ['Burst', formatInterval],
}

const splitNames = (text: string) => text.split(/[\s,]+/).filter(Boolean)

/** Returns the form fields for the limits of a project. An empty field stands for no limit. */
function limitFields(project?: Project): Edit<Limits>['fields'] {
  const unlimited = { placeholder: 'no limit', isOptional: true }
  const fields: Edit<Limits>['fields'] = {}
  for (const { field, flag, parse } of projectLimits) {
    const [label, format] = captions[field]
    const value = project?.[field] ?? null
    fields[field] = {
      ...{ label, flag, ...unlimited, hint: field === 'used_max' ? usedHint : undefined },
      initial: value === null ? '' : format(value),
      parse: text => (text === '' || text === 'none' ? null : parse(text)),
    }
  }
  return {
    ...fields,
    policies: {
      ...{ label: 'Policies', flag: 'policy', ...unlimited },
      initial: project?.policies?.join(', '),
      parse: text => (text === '' ? null : splitNames(text)),
      word: text => splitNames(text).join() || 'any',
    },
    images: {
      ...{ label: 'May clone', flag: 'image', isOptional: true },
      initial: project?.images.join(', '),
      hint: 'Snapshots outside the project. A volume stands for all of its snapshots.',
      parse: splitNames,
      word: text => splitNames(text).join() || 'none',
    },
  }
}

/** Returns the console's action for `shoal project create`. It is an edit of a project without settings. */
export function createProject(): Action {
  return editAction<Limits & { name: string; prefix?: string }>({
    id: 'project.create',
    label: 'Create project',
    title: 'Create a project',
    submitLabel: 'Create',
    role: 'admin',
    fields: {
      name: {
        label: 'Name',
        flag: null,
        placeholder: 'lab',
        parse: text => checkName('project', text),
      },
      prefix: {
        ...{ label: 'Prefix', flag: 'prefix', placeholder: 'NAME-', isOptional: true },
        hint: 'The volumes whose names begin with it belong to the project.',
        parse: text => checkName('prefix', text),
      },
      ...limitFields(),
    },
    consents: [
      {
        name: 'adopt',
        flag: 'adopt',
        label: 'Take over what a deleted project has left behind',
        type: 'checkbox',
      },
    ],
    command: (flags, form) => `shoal project create ${form.word('name')}${flags}`,
    save: async (client, { prefix = null, ...settings }, { adopt }) => {
      await client.call('project.create', { body: { ...settings, prefix, adopt } })
      return `Created project ${settings.name}`
    },
  })
}

/** Returns the console's action for `shoal project set`. */
export function editProject(project: Project): Action {
  const { name } = project
  return editAction<Limits>({
    id: 'project.edit',
    label: 'Limits',
    title: `Change the limits of ${name}`,
    role: 'admin',
    description: 'A limit below the current use deletes nothing. The recycle bin counts.',
    fields: limitFields(project),
    command: flags => `shoal project set ${name}${flags}`,
    save: async (client, body) => {
      await client.call('project.set', { params: { name }, body })
      return `Changed the limits of ${name}`
    },
  })
}

/** Returns the console's action for `shoal project suspend`, or for `resume` if the project is suspended. */
export function toggleSuspension({ name, suspended }: Project): Action {
  const label = suspended ? 'Resume' : 'Suspend'
  return {
    id: suspended ? 'project.resume' : 'project.suspend',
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
    id: 'project.delete',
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
