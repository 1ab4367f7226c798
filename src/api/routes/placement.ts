// The API routes that preview and apply changes that move data. Both accept the same description of
// a change and return the resulting placement plan.

import { type Static, type TUnion, Type } from 'typebox'
import { widthMax } from '../../common/erasure-code.ts'
import { ShoalError } from '../../common/errors.ts'
import { requireRole } from '../../common/roles.ts'
import { StoreCount, WholeDrive } from '../../disk/schemas.ts'
import { EffectSchema, RiskSchema } from '../../services/cluster/planning/schemas.ts'
import { withReplacement } from '../../services/cluster/replacement/replacements.ts'
import { requireLocalCaller } from '../access/provisioning.ts'
import { refuseRisks } from '../risks.ts'
import { define } from '../route.ts'
import { definitionFields } from './policies.ts'
import {
  ClassRule,
  DomainLimits,
  Flag,
  Labels,
  Model,
  Name,
  Nullable,
  OrNull,
  PgCount,
  Strict,
  TakeExports,
} from './schemas.ts'

const Domain = Type.Enum(['disk', 'peer', 'rack', 'zone'])
const DiskClass = Type.Enum(['nvme', 'ssd', 'hdd'])
const AdminState = Type.Enum(['in', 'draining', 'out'])
const DiskId = Type.Integer({ minimum: 1 })
/** A rack or zone name. If it is empty, the peer forms its own domain at that level. */
const DomainName = Type.String({ minLength: 0, maxLength: 255 })

const BytesPerSecond = OrNull(Type.Number({ exclusiveMinimum: 0 }))

const PolicyChange = Strict(
  {
    name: OrNull(Name),
    copies: OrNull(Type.Integer({ minimum: 1, maximum: 7 })),
    ec: Type.Optional(Nullable(Type.String({ description: 'only the current code is accepted' }))),
    min_in_sync: OrNull(Type.Integer({ minimum: 1, maximum: widthMax })),
    failure_domain: OrNull(Domain),
    class: OrNull(ClassRule),
    reads: OrNull(Type.Enum(['lease', 'confirmed'])),
    max_per: OrNull(DomainLimits),
    labels: OrNull(Labels),
    localize: OrNull(Name),
    pg_count: Type.Optional(Nullable(PgCount)),
    follows_disks: Type.Optional(Nullable(Type.Boolean())),
  },
  'PolicyChange',
)

const PolicySet = Strict({ type: Type.Literal('policy_set'), policy: Name, change: PolicyChange })
const PolicyCreate = Strict({
  type: Type.Literal('policy_create'),
  definition: Model('PolicyDefinition', definitionFields),
})

const VolumeStep = Strict({
  type: Type.Literal('volume'),
  name: Name,
  policy: OrNull(Name),
  size: OrNull(Type.Integer({ minimum: 1, description: 'bytes' })),
  thick: OrNull(Type.Boolean()),
})

/**
 * Returns the schema of a union whose field `type` selects the variant. The validator applies
 * defaults within a union only if a discriminator selects the variant.
 */
function ByType<T extends TUnion>(title: string, union: T) {
  return Type.Unsafe<Static<T>>({
    title,
    type: 'object',
    required: ['type'],
    discriminator: { propertyName: 'type' },
    oneOf: union.anyOf,
  })
}

const Changes = Type.Union([
  Strict({ type: Type.Literal('none') }),
  Strict({
    type: Type.Literal('disk_add'),
    peer: OrNull(Name),
    size: Type.Integer({ minimum: 1, description: 'bytes' }),
    class: DiskClass,
  }),
  Strict({
    type: Type.Literal('disk_add_path'),
    path: Type.String({ minLength: 1, description: 'a device or file on this peer' }),
    size: OrNull(Type.Integer({ minimum: 1, description: 'bytes; the size of a file to create' })),
    class: OrNull(DiskClass),
    stores: Type.Optional(StoreCount),
    log: Type.Optional(Type.String({ minLength: 1 })),
    encrypt: Type.Optional(Type.Boolean()),
    wipe: Flag(),
    existing: Type.Optional(Type.Boolean()),
  }),
  Strict({
    type: Type.Literal('disk_state'),
    disk: DiskId,
    state: AdminState,
    drive: Type.Optional(WholeDrive),
  }),
  Strict({
    type: Type.Literal('disk_set'),
    disk: DiskId,
    weight: OrNull(Type.Integer({ minimum: 0, maximum: 2 ** 31 })),
    labels: OrNull(Labels),
    reserve: Type.Optional(Nullable(Type.Integer({ minimum: 0, description: 'bytes' }))),
    class: Type.Optional(Nullable(DiskClass)),
  }),
  Strict({
    type: Type.Literal('disk_resize'),
    disk: DiskId,
    size: OrNull(Type.Integer({ minimum: 1, description: 'bytes; the size to extend a file to' })),
  }),
  Strict({ type: Type.Literal('peer_replace'), peer: Name, successor: Name }),
  Strict({ type: Type.Literal('peer_state'), peer: Name, state: AdminState }),
  Strict({
    type: Type.Literal('peer_domains'),
    peers: Type.Array(Name, { minItems: 1, maxItems: 10_000 }),
    rack: OrNull(DomainName),
    zone: OrNull(DomainName),
  }),
  PolicySet,
  PolicyCreate,
  Strict({ type: Type.Literal('policy_delete'), policy: Name }),
  Strict({
    type: Type.Literal('steps'),
    steps: Type.Array(ByType('ChangeStep', Type.Union([PolicySet, PolicyCreate, VolumeStep])), {
      maxItems: 10_000,
    }),
  }),
])

const Change = ByType('Change', Changes)

/**
 * The states that `placement.change` may set. `out` requires the data-loss checks of the removal
 * routes.
 */
const settableStates = ['in', 'draining']

const Spread = Model('Spread', {
  disk: Type.Number(),
  peer: Type.Number(),
  rack: Type.Number(),
  zone: Type.Number(),
})

const Id = Type.Union([Type.String(), Type.Number()])

const WarningCode = Type.Enum([
  'short_pgs',
  'localize_unmet',
  'class_unmet',
  'deviation',
  'holes',
  'slow_disk',
  'no_eligible_disk',
  'no_space',
])

/** What a change does to the placement. */
export const PlanSchema = Model('PlacementPlan', {
  schema_version: Type.Literal(1),
  policies: Type.Array(
    Type.Object({
      name: Id,
      pgs: Type.Integer(),
      table: Type.Array(Type.Array(Nullable(Id))),
      members_per_pg: Type.Integer(),
      tolerates: Spread,
    }),
  ),
  levels: Type.Array(Domain, { description: 'the levels of failure domains that the cluster has' }),
  moved: Type.Integer(),
  lower_bound: Type.Integer(),
  spread: Spread,
  spread_before: Nullable(Spread),
  seconds: Type.Number(),
  moved_bytes: Type.Number(),
  moves: Type.Array(Type.Object({ from: Nullable(Id), to: Id, members: Type.Integer() })),
  disks: Type.Array(
    Type.Object({
      disk: Id,
      members: Type.Integer(),
      share: Type.Number(),
      arriving: Type.Integer(),
      leaving: Type.Integer(),
    }),
  ),
  warnings: Type.Array(Type.Object({ code: WarningCode, message: Type.String(), subject: Id })),
  automatic: Type.Array(Type.String({ description: 'a step that follows by itself, or does not' })),
  effects: Type.Array(EffectSchema),
  risks: Type.Array(RiskSchema),
  wipes: Type.Optional(
    Type.Array(Type.String({ description: 'a path that is overwritten, and what it holds' })),
  ),
})

/** The `placement.*` routes. */
export const placementRoutes = {
  'placement.plan': define(
    {
      endpoint: 'POST /v1/placement/plan',
      role: 'operator',
      summary:
        'Show what a change would do, including its automatic consequences, without applying it',
      isReadOnly: true,
      body: Type.Object({
        change: Change,
        allow_short: Type.Optional(Type.Boolean()),
        bytes_per_second: BytesPerSecond,
      }),
      reply: PlanSchema,
    },
    async ({ services, caller, body: { change, bytes_per_second, allow_short } }) => {
      if (change.type === 'peer_replace') {
        return services.placement.previewOutcome(
          state => withReplacement(state, change.peer, change.successor),
          bytes_per_second,
        )
      }
      if (change.type === 'disk_resize') {
        const size = await services.disks.sizeAfterResize(change.disk, change.size)
        return services.placement.preview({ ...change, size }, bytes_per_second)
      }
      if (change.type !== 'disk_add_path')
        return services.placement.preview(change, bytes_per_second, allow_short)
      requireRole(caller, 'admin', 'inspecting a path')
      requireLocalCaller({ caller, services }, 'adding a disk')
      const { additions, checks } = services.disks
      const addition = await additions.plan(await additions.withDefaultStores(change))
      const plan = await services.placement.preview(addition, bytes_per_second)
      return change.wipe ? { ...plan, wipes: await checks.describeWiped(change) } : plan
    },
  ),
  'placement.change': define(
    {
      endpoint: 'POST /v1/placement/changes',
      isRisky: true,
      role: 'operator',
      summary:
        'Apply a change that moves data: a drain or, as admin, the settings of a disk, peer or policy',
      body: Type.Object({
        change: Change,
        allow_short: Type.Optional(Type.Boolean()),
        take_exports: TakeExports,
        bytes_per_second: Type.Optional(BytesPerSecond),
      }),
      reply: PlanSchema,
    },
    ({ services, caller, body, acceptsRisks }) => {
      const { change } = body
      // The other changes can reduce redundancy.
      if (!('state' in change)) requireRole(caller, 'admin', `the change ${change.type}`)
      const isDrain = 'state' in change && settableStates.includes(change.state)
      const isSetting =
        change.type === 'disk_set' || change.type === 'peer_domains' || change.type === 'policy_set'
      if (!isDrain && !isSetting) throw planOnlyError()
      const { allow_short: mayBeShort, bytes_per_second: bytesPerSecond } = body
      const check = acceptsRisks ? undefined : refuseRisks
      const apply = () => services.placement.change(change, { mayBeShort, bytesPerSecond, check })
      if (change.type === 'peer_state')
        return services.exports.mover.moveWith(change.peer, body.take_exports, apply)
      if (body.take_exports) throw new ShoalError('bad_request', 'take_exports is only for a peer')
      return apply()
    },
  ),
}

function planOnlyError(): ShoalError {
  return new ShoalError('bad_request', 'this change can be planned but not applied by this route', {
    next: 'use the routes below /v1/disks, /v1/peers or /v1/policies',
  })
}
