// The API routes that limit the I/O of volumes. A token that is confined to some volumes can only
// lower their limits, because it could otherwise lift those that an administrator has set.
import { Type } from 'typebox'
import { ShoalError } from '../../common/errors.ts'
import { formatLimits, raisesLimits } from '../../common/io-limits.ts'
import { define } from '../route.ts'
import { LimitsSchema, Name } from './schemas.ts'
import { VolumeSchema } from './volumes.ts'

const LimitChangesSchema = Type.Partial(LimitsSchema, {
  description: 'null removes a limit; one that is not named stays',
})

const ByName = Type.Object({ name: Name })

/** The routes of the I/O limits. */
export const ioLimitRoutes = {
  'volume.limit': define(
    {
      endpoint: 'POST /v1/volumes/:name/limits',
      role: 'operator',
      summary: 'Limit the requests and bytes per second of a volume',
      params: ByName,
      body: LimitChangesSchema,
      reply: VolumeSchema,
    },
    async ({ services, caller, params, body }) => {
      const { limits } = await services.volumes.show(params.name, false)
      if (caller.prefix !== null && raisesLimits(limits, body)) {
        throw new ShoalError(
          'denied',
          `token ${caller.token} can only lower the limits of a volume`,
          {
            why: `${params.name} is limited to ${formatLimits(limits)}`,
            next: 'use a token without a prefix',
          },
        )
      }
      return services.volumes.setLimits(params.name, body)
    },
  ),
  'volume.set_weight': define(
    {
      endpoint: 'POST /v1/volumes/:name/weight',
      role: 'operator',
      summary: 'Set the share of a busy disk that a volume gets; the default is 100',
      params: ByName,
      body: Type.Object({ weight: Type.Integer({ minimum: 1, maximum: 1000 }) }),
      reply: VolumeSchema,
    },
    ({ services, params, body }) => services.volumes.setWeight(params.name, body.weight),
  ),
  'policy.limit': define(
    {
      endpoint: 'POST /v1/policies/:name/limits',
      role: 'admin',
      summary: 'Set the limits of each volume of a policy that has none of its own',
      params: ByName,
      body: LimitChangesSchema,
      reply: LimitsSchema,
    },
    ({ services, params, body }) => services.volumes.setDefaultLimits(params.name, body),
  ),
}
