// The API routes for what the cluster has recorded: I/O, capacity and finished tasks.

import { json } from 'node:stream/consumers'
import { Type } from 'typebox'
import { fromProblem, type Problem } from '../../common/errors.ts'
import { requireOwnProject } from '../access/project-scope.ts'
import { type Endpoint, fillPath, parseEndpoint } from '../endpoints.ts'
import { define, type RouteInput } from '../route.ts'
import { Name, Nullable } from './schemas.ts'

const Range = Type.Optional(Type.Enum(['hour', 'day', 'month'], { description: 'default: hour' }))
const Times = Type.Array(Type.Integer(), { description: 'the start of each step, in Unix ms' })

function Column(description: string) {
  return Type.Array(Nullable(Type.Number()), { description: `${description}; null if unknown` })
}

const ioEndpoint = 'GET /v1/trends/io'
const spaceEndpoint = 'GET /v1/trends/capacity'

/** The `trend.*` routes. */
export const trendRoutes = {
  'trend.io': define(
    {
      endpoint: ioEndpoint,
      summary: 'Show the recorded I/O of the cluster, a project or a volume',
      query: Type.Object({
        range: Range,
        volume: Type.Optional(Name),
        project: Type.Optional(Name),
      }),
      reply: Type.Object({
        time_ms: Times,
        read_iops: Column('mean'),
        write_iops: Column('mean'),
        read_bytes: Column('mean per second'),
        write_bytes: Column('mean per second'),
        read_p99_us: Column('the highest in any 10 s'),
        write_p99_us: Column('the highest in any 10 s'),
      }),
    },
    async input => {
      const { range = 'hour', volume = null, project = null } = input.query
      if (volume === null) await requireOwnProject(input, project)
      return atRecorder(input, ioEndpoint, () => input.services.trends.io(range, volume, project))
    },
  ),
  'trend.capacity': define(
    {
      endpoint: spaceEndpoint,
      summary: 'Show the recorded space of each policy, and when it will be full',
      query: Type.Object({ range: Range }),
      reply: Type.Array(
        Type.Object({
          policy: Type.String(),
          time_ms: Times,
          used: Column('bytes, without redundancy'),
          usable: Column('used plus available bytes'),
          bytes_per_day: Nullable(
            Type.Integer({ description: 'the decline of the available space in the last week' }),
          ),
          full_ms: Nullable(Type.Integer({ description: 'when none is left at that rate' })),
        }),
      ),
    },
    input => {
      const { range = 'hour' } = input.query
      return atRecorder(input, spaceEndpoint, () => input.services.trends.space(range))
    },
  ),
  'trend.tasks': define(
    {
      endpoint: 'GET /v1/trends/tasks',
      summary: 'List the outcomes of the tasks that requests have started, oldest first',
      reply: Type.Array(
        Type.Object({
          id: Type.String(),
          kind: Type.String(),
          state: Type.String({
            description: 'done, failed or cancelled',
          }),
          total: Type.Number(),
          unit: Type.String(),
          message: Nullable(Type.String()),
          started_ms: Type.Integer(),
          ended_ms: Type.Integer(),
        }),
      ),
    },
    async ({ services, caller }) =>
      (await services.recordedTasks.history(caller.prefix))
        .filter(one => one.ended_at !== undefined)
        .map(one => ({
          ...one,
          started_ms: Date.parse(one.started_at!),
          ended_ms: Date.parse(one.ended_at!),
        }))
        .sort((a, b) => a.ended_ms - b.ended_ms),
  ),
}

/** Runs `read` if this peer records, and otherwise relays the reply of a peer that does. */
async function atRecorder<T>(
  { services, caller, query, signal }: RouteInput<unknown, Record<string, unknown>, unknown>,
  endpoint: Endpoint,
  read: () => Promise<T>,
): Promise<T> {
  const [peer] = await services.trends.otherRecorders()
  // Two peers that disagree about the recorders must not pass a request back and forth.
  if (peer === undefined || caller.via !== null) return read()
  const url = fillPath(parseEndpoint(endpoint).path, { query })
  const request = { method: 'GET', url, body: undefined, caller, signal }
  const response = (await services.forwarder.send(peer, request))!
  const reply = await json(response)
  if (response.statusCode !== 200) throw fromProblem(reply as Problem)
  return reply as T
}
