import type { ApiClient } from '../../../api/client.ts'
import type { Table } from '../fields.ts'
import * as is from '../fields.ts'
import { defineKind, type Values } from '../kind.ts'

/**
 * The type of a key whose value is a project's limit on a number of objects. It may be 0, which
 * forbids those objects.
 */
const count: is.Field<number> = {
  parse: (raw, entry) => (raw === 0 ? 0 : is.count().parse(raw, entry)),
  format: value => value,
}

const fields = {
  name: is.name('project'),
  prefix: is.name('prefix'),
  size_max: is.orNone(is.size),
  used_max: is.orNone(is.size),
  volumes_max: is.orNone(count),
  snapshots_max: is.orNone(count),
  lock_max: is.orNone(is.durationOrZero),
  iops_max: is.orNone(is.count()),
  bandwidth_max: is.orNone(is.size),
  read_iops_max: is.orNone(is.count()),
  read_bandwidth_max: is.orNone(is.size),
  write_iops_max: is.orNone(is.count()),
  write_bandwidth_max: is.orNone(is.size),
  burst: is.orNone(is.duration),
  suspended: is.flag,
  default_policy: is.orNone(is.name('policy')),
  policies: is.orNone(is.set(is.name('policy')), 'any'),
  keep_deleted: is.flag,
  targets: is.set(is.text),
  images: is.set(is.text),
}

/**
 * How `shoal apply` reads, creates, changes and removes the section `[[project]]` of a cluster
 * file.
 */
export const projects = defineKind({
  section: 'project',
  fields,
  id: ['name'],
  fixed: { prefix: 'delete the project, which keeps its volumes, and create it again' },
  read: async api =>
    (await api.call('project.list')).map(one => ({
      name: one.name,
      prefix: one.prefix,
      size_max: one.size_max,
      used_max: one.used_max,
      volumes_max: one.volumes_max,
      snapshots_max: one.snapshots_max,
      lock_max: one.lock_max_ms,
      iops_max: one.iops_max,
      bandwidth_max: one.bandwidth_max,
      read_iops_max: one.read_iops_max,
      read_bandwidth_max: one.read_bandwidth_max,
      write_iops_max: one.write_iops_max,
      write_bandwidth_max: one.write_bandwidth_max,
      burst: one.burst_ms,
      suspended: one.suspended,
      default_policy: one.default_policy,
      policies: one.policies,
      keep_deleted: one.keep_deleted,
      targets: one.targets,
      images: one.images,
    })),
  references: ({ policies, default_policy, targets = [] }) => [
    ['policy', default_policy ?? undefined],
    ...(policies ?? []).map((name): [string, string] => ['policy', name]),
    ...targets.map((name): [string, string] => ['backup_target', name]),
  ],
  create: ({ name, prefix = null, ...limits }, { api }) => ({
    project: { ...limits, name, ...(prefix !== null && { prefix }) },
    run: () => api.call('project.create', { body: { name, prefix, ...limitsOf(limits) } }),
  }),
  change: ({ name }, changes, { api }) => ({
    project: { ...changes, name },
    ...(changes.suspended && { risk: `fail the I/O of project ${name}` }),
    run: () => api.call('project.set', { params: { name }, body: limitsOf(changes) }),
  }),
  remove: ({ name }, { api }) => ({ run: () => api.call('project.delete', { params: { name } }) }),
})

/** Creates the project of a lost cluster, and marks its `formerTargets` in the same transaction. */
export async function recreateProject(
  api: ApiClient,
  entry: Table,
  formerTargets: string[],
): Promise<void> {
  const { name, prefix = null, ...limits } = entry as Values<typeof fields> & { name: string }
  const body = { name, prefix, ...limitsOf(limits), former_targets: formerTargets }
  await api.call('project.create', { body })
}

function limitsOf({ lock_max, burst, ...others }: Omit<Values<typeof fields>, 'name' | 'prefix'>) {
  return {
    ...others,
    ...(lock_max !== undefined && { lock_max_ms: lock_max }),
    ...(burst !== undefined && { burst_ms: burst }),
  }
}
