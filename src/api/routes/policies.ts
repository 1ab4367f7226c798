// The API routes that list, create, set and delete policies. A change that can move data is a placement
// change instead (placement.ts).

import { Type } from 'typebox'
import { defaults } from '../../common/defaults.ts'
import { widthMax } from '../../common/erasure-code.ts'
import { policySettings } from '../../common/settings/policy.ts'
import { policyFields } from '../../services/cluster/schemas.ts'
import { PolicyRecoverySchema } from '../../services/volume/schemas.ts'
import { requireLocalCaller } from '../access/provisioning.ts'
import { define } from '../route.ts'
import { PolicyCapacitySchema } from './capacity.ts'
import {
  ClassRule,
  Default,
  DomainLimits,
  Flag,
  Labels,
  Model,
  Name,
  Nullable,
  OrNull,
  PgCount,
  settingFields,
} from './schemas.ts'

const PolicySchema = Model('Policy', policyFields)

const ByName = Type.Object({ name: Name })

/** The fields of a new policy that determine its placement. */
export const definitionFields = {
  name: Type.String(),
  copies: OrNull(
    Type.Integer({
      minimum: 1,
      maximum: 7,
      description: `${defaults.copies} unless ec is set`,
    }),
  ),
  ec: Type.Optional(Nullable(Type.String({ description: 'an erasure code K+M, 2+1 to 12+4' }))),
  min_in_sync: OrNull(Type.Integer({ minimum: 1, maximum: widthMax })),
  failure_domain: Default(Type.Enum(['disk', 'peer', 'rack', 'zone']), defaults.failureDomain),
  class: OrNull(ClassRule),
  pg_count: OrNull(PgCount),
  max_per: Type.Optional(DomainLimits),
  stretch: Type.Optional(
    Type.Array(Name, {
      description: `two zones, each of which gets half of the replicas; copies is then ${defaults.stretchCopies} by default`,
    }),
  ),
  labels: Type.Optional(Labels),
  localize: Type.Optional(Nullable(Name)),
  reads: Type.Optional(Type.Enum(['lease', 'confirmed'])),
}

/** The `policy.*` routes. */
export const policyRoutes = {
  'policy.list': define(
    { endpoint: 'GET /v1/policies', summary: 'List policies', reply: Type.Array(PolicySchema) },
    ({ services }) => services.policies.list(),
  ),
  'policy.show': define(
    {
      endpoint: 'GET /v1/policies/:name',
      summary: 'Show a policy and its usable space',
      params: ByName,
      reply: Model('Policy', { ...policyFields, capacity: PolicyCapacitySchema }),
    },
    async ({ services, params }) => ({
      ...(await services.policies.show(params.name)),
      capacity: await services.capacity.ofPolicy(params.name),
    }),
  ),
  'policy.create': define(
    {
      endpoint: 'POST /v1/policies',
      summary: 'Create a policy and assign its placement groups to the available disks',
      body: Type.Object({
        ...definitionFields,
        ...settingFields(policySettings),
        allow_short: Type.Optional(Type.Boolean()),
        dry_run: Flag(),
      }),
      reply: PolicySchema,
    },
    ({ services, body }) => services.policies.create(body),
  ),
  'policy.set': define(
    {
      endpoint: 'POST /v1/policies/:name/settings',
      summary: 'Change any settings of a policy that move no data, all or none',
      params: ByName,
      body: Type.Object(settingFields(policySettings)),
      reply: PolicySchema,
    },
    ({ services, params, body }) => services.policies.set(params.name, body),
  ),
  'policy.create_default': define(
    {
      endpoint: 'POST /v1/default-policy',
      summary: 'Create the default policy; null if the cluster has a policy already, or no disk',
      reply: Nullable(PolicySchema),
    },
    ({ services }) => services.policies.createDefault(),
  ),
  'policy.recover': define(
    {
      endpoint: 'POST /v1/policies/:name/recover',
      summary: 'Plan or perform the recovery of all offline placement groups, accepting data loss',
      params: ByName,
      body: Model('RecoveryRequest', {
        accept: OrNull(
          Type.String({
            description: 'the `plan` of an earlier reply; without it, only the plan is computed',
          }),
        ),
        restored: Type.Optional(
          Type.Boolean({
            description:
              'the peer of the only replica left was restored, so its data may be outdated',
          }),
        ),
      }),
      reply: PolicyRecoverySchema,
    },
    ({ services, caller, params, body }) => {
      if (body.accept !== null)
        requireLocalCaller({ caller, services }, 'accepting the loss of data')
      return services.volumes.recoverPolicy(params.name, body.accept, body.restored ?? false)
    },
  ),
  'policy.delete': define(
    { endpoint: 'DELETE /v1/policies/:name', summary: 'Delete an unused policy', params: ByName },
    async ({ services, params }) => {
      await services.policies.delete(params.name)
      return null
    },
  ),
}
