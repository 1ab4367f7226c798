// Closes the ways past the prefix of a scoped token that do not name a volume. `register` applies two to
// every route: the labels by which a host selects volumes, and the relatives of a volume in a reply.

import { ShoalError } from '../../common/errors.ts'
import {
  backupLabels,
  engineNameLabel,
  groupSizeLabel,
  scheduleLabel,
  undoLabel,
} from '../../common/labels.ts'
import type { Caller } from '../../common/roles.ts'
import type { TaskView } from '../../services/tasks/task-view.ts'
import type { HostView } from '../../services/volume/iscsi/hosts.ts'
import { consistencyLabel } from '../../state/consistency.ts'
import { isInScope } from './scope.ts'

/** The fields of a volume or a snapshot in a reply that name other volumes. */
interface Relatives {
  parent?: { snapshot?: string } | null
  clones?: string[]
  former_names?: string[]
}

/**
 * Keeps a token that is limited to a prefix from changing the label by which Docker finds a volume.
 * @throws ShoalError `denied` if a scoped token would set or remove such a label.
 */
export function refuseSelectingLabels({ token, prefix }: Caller, body: unknown): void {
  const { labels = {} } = (body ?? {}) as { labels?: object }
  if (prefix === null || !Object.hasOwn(labels, engineNameLabel)) return
  throw new ShoalError('denied', `changing ${engineNameLabel} is not allowed with this token`, {
    why: `that label selects the volume of a container on every peer, and token ${token} is limited to a prefix`,
    next: 'use a token without a prefix',
  })
}

/**
 * Refuses a chosen name for an iSCSI target. The hosts of another volume may still be waiting for that
 * name, and would send their writes to the caller's volume.
 * @throws ShoalError `denied` if the token is scoped and `target` is not null.
 */
export function refuseTargetName({ token, prefix }: Caller, target: string | null): void {
  if (prefix === null || target === null) return
  throw new ShoalError('denied', 'choosing the name of a target is not allowed with this token', {
    why: `the hosts of another volume may use that name, and token ${token} is limited to a prefix`,
    next: 'omit --target',
  })
}

/** Returns the hosts that a caller may admit, each with only those of its volumes that the caller may use. */
export function hostsInScope(caller: Caller, hosts: HostView[]): HostView[] {
  const isVisible = (name: string) => isInScope(caller, name)
  return hosts
    .filter(host => isVisible(host.name))
    .map(host => ({ ...host, volumes: host.volumes.filter(isVisible) }))
}

/**
 * Refuses a request that sets a label which schedules and backups reserve for themselves. A
 * snapshot with such a label would be backed up without the checks of a backup, or would displace
 * the snapshots of other volumes in the retention of a group, or would count as frozen, as an undo or as
 * the member of a group.
 * @throws ShoalError `usage` if any caller would set one. Removing it is allowed.
 */
export function refuseSchedulingLabels(body: unknown): void {
  const { labels } = (body ?? {}) as { labels?: Record<string, unknown> }
  const reserved = [
    scheduleLabel,
    consistencyLabel,
    undoLabel,
    groupSizeLabel,
    ...Object.values(backupLabels),
  ]
  const found = reserved.find(key => typeof labels?.[key] === 'string')
  if (found === undefined) return
  throw new ShoalError(
    'usage',
    `the label ${found} is reserved for schedules, backups and rollbacks`,
    {
      next: 'choose another key',
    },
  )
}

/**
 * Returns a reply, or a list of them, without the parents, clones and former names outside the caller's
 * prefix. A parent stays if its volume is among the `sources` that the caller's project was granted.
 */
export function hideForeignRelatives(
  caller: Caller,
  reply: unknown,
  sources: readonly string[] = [],
): unknown {
  if (caller.prefix === null || typeof reply !== 'object' || reply === null) return reply
  if (Array.isArray(reply)) return reply.map(one => hideForeignRelatives(caller, one, sources))
  const visible: Relatives = { ...reply }
  const origin = visible.parent?.snapshot
  const isForeign = origin !== undefined && !isInScope(caller, origin)
  if (isForeign && !sources.includes(origin.split('@')[0]!)) visible.parent = null
  if (visible.clones) visible.clones = visible.clones.filter(name => isInScope(caller, name))
  visible.former_names &&= visible.former_names.filter(name => isInScope(caller, name))
  return visible
}

/**
 * Returns the tasks that the caller may see. A scoped token sees the sweeps of its volumes, without their
 * messages, which can name a parent or a mirror outside the prefix.
 */
export function tasksInScope(caller: Caller, tasks: TaskView[]): TaskView[] {
  if (caller.prefix === null) return tasks
  return tasks.flatMap(task => {
    const volume = /^(?:merge|flatten|convert)-(.+)$/.exec(task.id)?.[1]
    if (volume === undefined || !isInScope(caller, volume)) return []
    return { ...task, message: `${volume}: the ${task.kind} task is ${task.state}` }
  })
}

/**
 * Returns a task that the caller has started. A running flatten or change loses its message, as in the
 * list.
 */
export function ownTask(caller: Caller, task: TaskView): TaskView {
  const isSweep = ['flatten', 'convert'].includes(task.kind) && task.ended_at === undefined
  if (caller.prefix === null || !isSweep) return task
  return { ...task, message: `the task ${task.id} is ${task.state}` }
}
