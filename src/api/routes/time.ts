// The API routes that show and step the cluster time.
import { Type } from 'typebox'
import { requireLocalCaller } from '../access/provisioning.ts'
import { define } from '../route.ts'
import { Nullable, OrNull } from './schemas.ts'

const TimeSchema = Type.Object({
  cluster: Type.String(),
  time: Type.String(),
  confirmed: Type.Boolean({ description: 'a majority of the clocks agrees with the time' }),
  offset_ms: Nullable(
    Type.Integer({ description: 'how far a majority of the clocks is ahead; null without one' }),
  ),
  suspended_since: Nullable(Type.String({ description: 'null unless expiry is suspended' })),
  skewed: Type.Array(Type.Object({ peer: Type.String(), offset_ms: Type.Integer() })),
})

const StepSchema = Type.Object({
  cluster: Type.String(),
  by_ms: Type.Integer({ description: '0 if the clocks already agree with the cluster time' }),
  time: Type.String({ description: 'the cluster time after the step' }),
  locks_ended: Type.Integer(),
  snapshots_expired: Type.Integer(),
  volumes_expired: Type.Integer({ description: 'volumes in the recycle bin that are purged' }),
})

/** The `time.*` routes. */
export const timeRoutes = {
  'time.show': define(
    {
      endpoint: 'GET /v1/cluster/time',
      summary: "Show the cluster time, and how the peers' clocks compare with it",
      reply: TimeSchema,
    },
    ({ services }) => services.time.show(),
  ),
  'time.step': define(
    {
      endpoint: 'POST /v1/cluster/time',
      summary: 'Plan or perform a step of the cluster time to that of a majority of the clocks',
      body: Type.Object({
        mode: Type.Enum(['accept', 'correct'], {
          description: '`accept` counts the step towards locks and retention; `correct` does not',
        }),
        by_ms: OrNull(
          Type.Integer({ description: 'that of an earlier reply; without it, nothing is changed' }),
        ),
      }),
      reply: StepSchema,
    },
    ({ services, caller, body }) => {
      const endsLocks = body.mode === 'accept' && body.by_ms !== null
      if (endsLocks) requireLocalCaller({ caller, services }, 'accepting a step of the time')
      return services.time.step(body.mode, body.by_ms)
    },
  ),
}
