// The API routes for background tasks. They can be listed, paused and cancelled, and the rebalance
// can be throttled.

import { Type } from 'typebox'
import { requireRebalanceTask } from '../../services/cluster/tasks/movement.ts'
import { TaskSchema } from '../../services/tasks/schemas.ts'
import { ownTask, tasksInScope } from '../access/scope-leaks.ts'
import { define } from '../route.ts'
import { Model, Name, Nullable, OrNull } from './schemas.ts'

const ByTask = Type.Object({ id: Name })

const Limit = Type.Integer({
  minimum: 1,
  maximum: 65_536,
  description: 'concurrent replica copies',
})

const Rate = Type.Integer({
  minimum: 0,
  maximum: 2 ** 40,
  description: 'bytes per second; 0 is unlimited',
})

const LimitsSchema = Model('TaskLimits', {
  paused: Type.Boolean(),
  per_disk: Type.Integer(),
  per_peer: Type.Integer(),
  total: Type.Integer(),
  disk_rate: Type.Integer(),
  peer_rate: Type.Integer(),
})

/** The ID in the reply that starts a task. */
export const TaskId = Type.String({
  description: 'GET /v1/tasks/{id} has its progress and its outcome',
})

/** The reply of a route that only starts a task. */
export const StartedTaskSchema = Model('StartedTask', { task: TaskId })

/** The `task.*` routes. */
export const taskRoutes = {
  'task.list': define(
    {
      endpoint: 'GET /v1/tasks',
      summary: 'List the background tasks of this peer and of the cluster',
      query: Type.Object({
        recorded: Type.Optional(
          Type.Boolean({
            description: 'list the tasks that requests have started, with those that have ended',
          }),
        ),
      }),
      reply: Type.Array(TaskSchema),
      worksWithoutCluster: true,
    },
    async ({ services, caller, query }) => {
      if (query.recorded)
        return (await services.recordedTasks.history(caller.prefix)).map(one =>
          ownTask(caller, one),
        )
      const tasks = tasksInScope(caller, await services.tasks())
      if (caller.prefix === null) return tasks
      return [
        ...tasks,
        ...services.recordedTasks.listIn(await services.cluster.state(), caller.prefix),
      ]
    },
  ),
  'task.show': define(
    {
      endpoint: 'GET /v1/tasks/:id',
      summary: 'Show a task, or the outcome of one that has ended',
      params: ByTask,
      reply: TaskSchema,
    },
    async ({ services, caller, params }) =>
      ownTask(caller, await services.taskControl.show(params.id, caller.prefix)),
  ),
  'task.pause': define(
    {
      endpoint: 'POST /v1/tasks/:id/pause',
      role: 'operator',
      summary: 'Pause a task, or the one of which it is a part',
      params: ByTask,
      reply: TaskSchema,
    },
    ({ services, params }) => services.taskControl.setPaused(params.id, true),
  ),
  'task.resume': define(
    {
      endpoint: 'POST /v1/tasks/:id/resume',
      role: 'operator',
      summary: 'Resume a paused task',
      params: ByTask,
      reply: TaskSchema,
    },
    ({ services, params }) => services.taskControl.setPaused(params.id, false),
  ),
  'task.cancel': define(
    {
      endpoint: 'POST /v1/tasks/:id/cancel',
      role: 'operator',
      summary: 'Abandon a task, such as a flatten, a scrub, a drain, a backup or a restore',
      params: ByTask,
      query: Type.Object({ dry_run: Type.Optional(Type.Boolean()) }),
      reply: TaskSchema,
    },
    ({ services, caller, params, query }) =>
      services.taskControl.cancel(params.id, query.dry_run === true, caller.prefix),
  ),
  'task.limits': define(
    {
      endpoint: 'GET /v1/tasks/:id/limits',
      summary: 'Show the concurrency and rate limits',
      params: ByTask,
      reply: LimitsSchema,
    },
    ({ services, params }) => {
      requireRebalanceTask(params.id)
      return services.movement.limits()
    },
  ),
  'task.set': define(
    {
      endpoint: 'POST /v1/tasks/:id/limits',
      role: 'operator',
      summary: 'Set the concurrency and rate limits',
      params: ByTask,
      body: Type.Object({
        per_disk: OrNull(Limit),
        per_peer: OrNull(Limit),
        total: OrNull(Limit),
        disk_rate: Type.Optional(Nullable(Rate)),
        peer_rate: Type.Optional(Nullable(Rate)),
      }),
      reply: LimitsSchema,
    },
    ({ services, params, body }) => {
      requireRebalanceTask(params.id)
      return services.movement.throttle(body)
    },
  ),
}
