// The API routes for what the cluster has recorded: I/O, capacity and finished tasks.

import { Type } from 'typebox'
import { ShoalError } from '../../common/errors.ts'
import { latestTimeMs } from '../../common/past-time.ts'
import { findPeer } from '../../services/cluster/membership/peers.ts'
import { projectSubject, type Subject, tiers } from '../../services/monitoring/trends/period.ts'
import { MinuteSchema } from '../../services/monitoring/trends/schemas.ts'
import { findProject, projectKey } from '../../state/documents/projects.ts'
import { findIntactVolume } from '../../state/lookups.ts'
import { requireOwnProject } from '../access/project-scope.ts'
import { type Endpoint, fillPath, parseEndpoint } from '../endpoints.ts'
import { define, type RouteInput } from '../route.ts'
import { Name, Nullable } from './schemas.ts'

const Range = Type.Optional(Type.Enum(['hour', 'day', 'month'], { description: 'default: hour' }))
const Times = Type.Array(Type.Integer(), { description: 'the start of each step, in Unix ms' })

function Column(description: string) {
  return Type.Array(Nullable(Type.Number()), { description: `${description}; null if unknown` })
}

const Time = Type.Integer({ minimum: 0, maximum: latestTimeMs, description: 'Unix ms' })
/** The parameters that name what a request is about. It may have one of them. */
const focus = {
  volume: Type.Optional(Name),
  peer: Type.Optional(Name),
  disk: Type.Optional(Type.Integer({ minimum: 1 })),
}

const minuteEndpoint = 'GET /v1/trends/minute'
const ioEndpoint = 'GET /v1/trends/io'
const spaceEndpoint = 'GET /v1/trends/capacity'

/** The `trend.*` routes. */
export const trendRoutes = {
  'trend.io': define(
    {
      endpoint: ioEndpoint,
      summary: 'Show the recorded I/O of the cluster, a project, a volume, a peer or a disk',
      query: Type.Object({
        range: Range,
        ...focus,
        project: Type.Optional(Name),
      }),
      reply: Type.Object({
        time_ms: Times,
        read_iops: Column('mean'),
        write_iops: Column('mean; for a disk, its commits'),
        read_bytes: Column('mean per second'),
        write_bytes: Column('mean per second'),
        read_p99_us: Column('the highest in any 10 s'),
        write_p99_us: Column('the highest in any 10 s'),
        read_median_us: Column('only for a disk: the highest median of its small requests'),
        write_median_us: Column('only for a disk: the highest median of its small requests'),
        peak_ms: Column('the minute of the step that had the highest latency'),
      }),
    },
    async input => {
      const { range = 'hour', volume, project = null } = input.query
      if (volume === undefined) await requireOwnProject(input, project)
      const subject = await subjectOf(input)
      const read = () => input.services.trends.io(range, subject, input.caller.prefix)
      return atRecorder(input, ioEndpoint, read)
    },
  ),
  'trend.minute': define(
    {
      endpoint: minuteEndpoint,
      summary: 'Show one minute of the last two weeks, and whether the storage has slowed volumes',
      query: Type.Object({
        at_ms: Type.Optional(Type.Integer({ ...Time, description: 'default: the newest minute' })),
        ...focus,
      }),
      reply: MinuteSchema,
    },
    async input => {
      const { services, caller, query } = input
      if (query.peer !== undefined || query.disk !== undefined) await requireOwnProject(input, null)
      const subject = await subjectOf(input)
      const read = () => services.trends.minute(query.at_ms ?? null, subject, caller.prefix)
      return atRecorder(input, minuteEndpoint, read)
    },
  ),
  'trend.periods': define(
    {
      endpoint: 'GET /v1/trends/periods',
      summary:
        'List or read the periods that this peer has recorded, for another peer that records',
      role: 'admin',
      query: Type.Object({
        from_ms: Time,
        to_ms: Time,
        tier: Type.Optional(Type.Enum([...tiers], { description: 'without it, only list them' })),
      }),
      reply: Type.Object({
        stamps: Type.Array(Type.Unknown()),
        periods: Type.Array(Type.Unknown()),
      }),
    },
    ({ services, query }) => services.trends.offer(query),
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

interface SubjectQuery {
  volume?: string | undefined
  project?: string | undefined
  peer?: string | undefined
  disk?: number | undefined
}

/**
 * Returns what a request is about. A disk that has been removed still has its past.
 * @throws ShoalError `not_found`; `bad_request` if it names a peer or a disk together with anything else.
 */
async function subjectOf({
  services,
  query: { volume, project, peer, disk },
}: RouteInput<unknown, SubjectQuery, unknown>): Promise<Subject> {
  const named = [volume ?? project, peer, disk].filter(one => one !== undefined)
  if (named.length > 1)
    throw new ShoalError('bad_request', 'name only one of volume, project, peer and disk')
  const state = await services.cluster.state()
  if (volume !== undefined) return { kind: 'volume', id: findIntactVolume(state, volume).id }
  if (project !== undefined) return projectSubject(projectKey(findProject(state, project)))
  if (peer !== undefined) return { kind: 'peer', id: findPeer(state, peer).id }
  return disk === undefined ? { kind: 'cluster', id: 0 } : { kind: 'disk', id: disk }
}

/** Runs `read` if this peer records, and otherwise relays the reply of the first recorder that works. */
async function atRecorder<T>(
  { services, caller, query, signal }: RouteInput<unknown, Record<string, unknown>, unknown>,
  endpoint: Endpoint,
  read: () => Promise<T>,
): Promise<T> {
  const peers = await services.trends.recordersToAsk()
  // Two peers that disagree about the recorders must not pass a request back and forth.
  if (peers.length === 0 || caller.via !== null) return read()
  const url = fillPath(parseEndpoint(endpoint).path, { query })
  for (const peer of peers.slice(0, -1)) {
    try {
      return await services.forwarder.get<T>(peer, { url, caller, signal })
    } catch (thrown) {
      if (signal.aborted || !(thrown instanceof ShoalError)) throw thrown
    }
  }
  return services.forwarder.get<T>(peers.at(-1)!, { url, caller, signal })
}
