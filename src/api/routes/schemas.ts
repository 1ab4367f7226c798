// Request and reply schemas shared by several route modules.

import { type Static, type TOptional, type TSchema, type TUnsafe, Type } from 'typebox'
import { latestTimeMs } from '../../common/past-time.ts'
import { Model, Nullable } from '../../common/schemas.ts'
import { mapSettings, type SettingTable } from '../../common/settings/table.ts'

/** A reference to an object by name. The naming rule is enforced only when objects are created. */
export const Name = Type.String({ minLength: 1, maxLength: 255 })

/**
 * Makes a field of a request body optional. The validator fills in `value`, so the field's static
 * type stays required.
 */
export function Default<T extends TSchema>(schema: T, value: Static<T>): T {
  return Type.Optional({ ...schema, default: value }) as unknown as T
}

/** A field of a request body that is null unless it is given. */
export function OrNull<T extends TSchema>(schema: T) {
  return Default(Nullable(schema), null as never)
}

/** A field of a request body that is false unless it is given. */
export function Flag(description?: string) {
  return Default(Type.Boolean(description === undefined ? {} : { description }), false)
}

/**
 * The schema of the rule that says which classes of disks a policy uses. The service checks its
 * syntax.
 */
export const ClassRule = Type.String({
  maxLength: 64,
  description: 'nvme, ssd, flash, hdd or any, or replicas per class, such as flash:1,hdd:2',
})

const Label = Type.String({ pattern: '^[a-z0-9][a-z0-9._-]{0,62}$' })

/** The field with which a request that lengthens an interval also gives up the shorter one. */
export const ReleaseInterval = Type.Optional(
  Type.Boolean({
    description: 'accept a longer interval; without it, the status warns of the loss',
  }),
)

/** The query of a route that removes a mirror, or a schedule of one volume. */
export const keepOwedFields = {
  keep_owed: Type.Optional(
    Type.Boolean({
      description:
        'keep the volume owed these copies, with a warning; without it, the request of an admin confirms their loss',
    }),
  ),
}

/** The field of a new export or share that ends the hold on its name. */
export const ReuseName = Type.Optional(
  Type.Boolean({
    description: 'use the name although the clients of an earlier export may return to it',
  }),
)

/** The labels of a disk, or those that a policy requires. */
export const Labels = Type.Array(Label, { maxItems: 32 })

/** The number of placement groups of a policy. */
export const PgCount = Type.Integer({ minimum: 1, maximum: 262_144 })

/** The maximum number of members of one PG per failure domain, by level. */
export const DomainLimits = Model(
  'DomainLimits',
  {
    disk: Type.Optional(Type.Literal(1)),
    peer: Type.Optional(Type.Integer({ minimum: 1, maximum: 16 })),
    rack: Type.Optional(Type.Integer({ minimum: 1, maximum: 16 })),
    zone: Type.Optional(Type.Integer({ minimum: 1, maximum: 16 })),
  },
  { additionalProperties: false },
)

/** The query parameters of the routes that show volumes or snapshots. */
export const readQueryFields = {
  usage: Type.Optional(
    Type.Boolean({ description: 'false leaves `used` null, and queries no disk' }),
  ),
  current: Type.Optional(
    Type.Boolean({ description: 'include every acknowledged change, or fail without a quorum' }),
  ),
}

/** The query parameters that filter and page a list of volumes or snapshots. */
export const listQueryFields = {
  prefix: Type.Optional(Type.String({ maxLength: 255, description: 'the start of the names' })),
  label: Type.Optional(
    Type.Array(Type.String(), { maxItems: 32, description: 'KEY or KEY=VALUE; all must match' }),
  ),
  after: Type.Optional(
    Type.Integer({ minimum: 0, description: 'the `id` with which the previous page ended' }),
  ),
  limit: Type.Optional(
    Type.Integer({ minimum: 1, description: 'the size of a page; a shorter one is the last' }),
  ),
  ...readQueryFields,
}

/** The field of a creation that makes it idempotent. */
export const IfAbsent = Type.Optional(
  Type.Boolean({ description: 'return an equal object of this name instead of `exists`' }),
)

/** The query of the disk and peer removal routes. */
export const RemovalQuery = Type.Object({
  force: Type.Optional(Type.Boolean()),
  allow_degraded: Type.Optional(Type.Boolean()),
})

/** The path parameter of routes that address an object by numeric ID. */
export const ById = Type.Object({ id: Type.Integer({ minimum: 1 }) })

/** Converts a `RemovalQuery` to options, with absent flags set to false. */
export function toRemovalOptions(query: { force?: boolean; allow_degraded?: boolean }) {
  return { force: query.force === true, allow_degraded: query.allow_degraded === true }
}

/** The schema of the request field that asks for an encrypted volume with a key of its own. */
export const Encrypt = Type.Optional(
  Type.Boolean({ description: 'encrypt the new volume; it needs a cluster key' }),
)

/** The schema of the request field that allows an unencrypted copy of an encrypted volume. */
export const Decrypt = Type.Optional(
  Type.Boolean({ description: 'accept that the copy of an encrypted volume is not encrypted' }),
)

/** Returns an optional field of a request body for each setting of a table. */
export function settingFields<T extends SettingTable>(table: T) {
  const fields = mapSettings(table, row =>
    Type.Optional({ ...row.type.schema, description: row.help }),
  )
  return fields as unknown as { [K in keyof T]: TOptional<TUnsafe<T[K]['default']>> }
}
export {
  LimitsSchema,
  Model,
  Nullable,
  OvercommitLimit,
  Secret,
  SettingsOf,
  SnapshotLimit,
  Strict,
} from '../../common/schemas.ts'

/** Whether a new export, share or service is served. */
export const Enabled = Type.Optional(
  Type.Boolean({ description: 'false records it without a start' }),
)

/** The field of a request that takes a peer out of service. */
export const TakeExports = Type.Optional(
  Type.Array(Name, {
    minItems: 1,
    description:
      "the peer that runs the request takes that peer's exports of these volumes over, in the same commit",
  }),
)

const centuryMs = 36_525 * 86_400_000

/** Returns the schema of a lifetime or an interval. */
export function Milliseconds(description: string) {
  return Type.Integer({ minimum: 1, maximum: centuryMs, description })
}

/** The field with which a request chooses a snapshot by its time. */
export const SnapshotTime = Type.Optional(
  Type.Integer({
    minimum: 0,
    maximum: latestTimeMs,
    description: 'use the newest snapshot up to this time, in ms since the Unix epoch',
  }),
)
