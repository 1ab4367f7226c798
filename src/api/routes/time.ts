// The API routes that show and step the cluster time.

import { Type } from 'typebox'
import { StepSchema, TimeSchema } from '../../services/cluster/membership/schemas.ts'
import { requireLocalCaller } from '../access/provisioning.ts'
import { define } from '../route.ts'
import { OrNull } from './schemas.ts'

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
