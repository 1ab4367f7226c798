// The API routes for background tasks. All tasks can be listed, but only the rebalance can be
// paused or throttled.
import { Type } from 'typebox'
import { rebalanceId, rebuildId, requireRebalanceTask } from '../../cluster/tasks/movement.ts'
import type { TaskView } from '../../cluster/tasks/task-view.ts'
import { ShoalError } from '../../common/errors.ts'
import { define } from '../route.ts'
import type { Services } from '../services.ts'
import { Name, Nullable, OrNull, TaskSchema } from './schemas.ts'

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

const LimitsSchema = Type.Object({
  paused: Type.Boolean(),
  per_disk: Type.Integer(),
  per_peer: Type.Integer(),
  total: Type.Integer(),
  disk_rate: Type.Integer(),
  peer_rate: Type.Integer(),
})

/** The `task.*` routes. */
export const taskRoutes = {
  'task.list': define(
    {
      endpoint: 'GET /v1/tasks',
      summary: 'List the background tasks of this peer and of the cluster',
      reply: Type.Array(TaskSchema),
      worksWithoutCluster: true,
    },
    ({ services }) => services.tasks(),
  ),
  'task.show': define(
    { endpoint: 'GET /v1/tasks/:id', summary: 'Show a task', params: ByTask, reply: TaskSchema },
    ({ services, params }) => findTask(services, params.id),
  ),
  'task.pause': define(
    {
      endpoint: 'POST /v1/tasks/:id/pause',
      role: 'operator',
      summary: 'Pause the rebalance',
      params: ByTask,
      reply: LimitsSchema,
    },
    ({ services, params }) => pause(services, params.id, true),
  ),
  'task.resume': define(
    {
      endpoint: 'POST /v1/tasks/:id/resume',
      role: 'operator',
      summary: 'Resume the rebalance',
      params: ByTask,
      reply: LimitsSchema,
    },
    ({ services, params }) => pause(services, params.id, false),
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

async function pause(services: Services, id: string, isPaused: boolean) {
  requireRebalanceTask(id)
  await services.movement.pause(isPaused)
  return services.movement.limits()
}

async function findTask(services: Services, id: string): Promise<TaskView> {
  const found = (await services.tasks()).find(task => task.id === id)
  if (found) return found
  if (id === rebalanceId || id === rebuildId) return services.movement.idleTask(id)
  throw new ShoalError('not_found', `no such task: ${id}`, {
    why: 'it has finished or was never started',
    next: 'shoal task list shows the current tasks',
  })
}
