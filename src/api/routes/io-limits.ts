// The API routes that limit the I/O and the space of volumes. A token that is confined to some volumes
// can only lower their I/O limits, because it could otherwise lift what an administrator has set.
import { Type } from 'typebox'
import { ShoalError } from '../../common/errors.ts'
import { formatLimits, raisesLimits } from '../../common/io-limits.ts'
import { define } from '../route.ts'
import { LimitsSchema, Name, OvercommitLimit, SnapshotLimit } from './schemas.ts'
import { VolumeSchema } from './volumes.ts'

const LimitChangesSchema = Type.Partial(LimitsSchema, {
  description: 'null removes a limit; one that is not named stays',
})

const SpaceLimitsSchema = Type.Object({
  snapshot_space_max: SnapshotLimit,
  overcommit_max: OvercommitLimit,
})

const ByName = Type.Object({ name: Name })

/** The routes of the limits. */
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
  'volume.limit_space': define(
    {
      endpoint: 'POST /v1/volumes/:name/space-limits',
      role: 'operator',
      summary: 'Limit the space that only the snapshots of a volume hold',
      params: ByName,
      body: Type.Object({ snapshot_space_max: SnapshotLimit }),
      reply: VolumeSchema,
    },
    async ({ services, params, body }) => {
      await services.spaceLimits.setOfVolume(params.name, body)
      return services.volumes.show(params.name, false)
    },
  ),
  'policy.limit_space': define(
    {
      endpoint: 'POST /v1/policies/:name/space-limits',
      role: 'admin',
      summary:
        'Limit the overcommitment of a policy, and the snapshot space of each of its volumes',
      params: ByName,
      body: Type.Partial(SpaceLimitsSchema, {
        description: 'null removes a limit; one that is not named stays',
      }),
      reply: SpaceLimitsSchema,
    },
    async ({ services, params, body }) => {
      await services.spaceLimits.setOfPolicy(params.name, body)
      const { snapshot_space_max, overcommit_max } = await services.policies.show(params.name)
      return { snapshot_space_max, overcommit_max }
    },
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
