// The building blocks that the schemas of the views share with those of the requests.

import {
  type TObjectOptions,
  type TProperties,
  type TSchema,
  type TString,
  type TUnsafe,
  Type,
} from 'typebox'
import { mapSettings, type SettingTable, type ValuesOf } from './settings/table.ts'

/**
 * Returns the schema of an object that has a name in the OpenAPI document, and thus a class in generated
 * clients. Objects of one name may differ in their bounds, and in the fields that they add.
 */
export function Model<T extends TProperties>(
  title: string,
  properties: T,
  options: TObjectOptions = {},
) {
  return Type.Object(properties, { ...options, title })
}

/** Extends `schema` to accept null. */
export function Nullable<T extends TSchema>(schema: T) {
  return Type.Union([schema, Type.Null()])
}

/**
 * Marks a string as a secret, by the format that OpenAPI has for that. The history and the log omit such a
 * field of a request, and no support bundle may collect a reply that has one.
 */
export function Secret<T extends TString>(schema: T): T {
  return { ...schema, format: 'password' }
}

/**
 * Returns the schema of an object within a request body. Like the body itself, it rejects unknown
 * fields. `title` is its name, as for `Model`.
 */
export function Strict<T extends TProperties>(properties: T, title?: string) {
  return Type.Object(properties, { additionalProperties: false, ...(title && { title }) })
}

/** The schema of a volume's I/O limits. Each is null where there is no limit. */
export const LimitsSchema = Model('IoLimits', {
  iops_max: Nullable(Type.Integer({ minimum: 1, description: 'requests per second' })),
  bandwidth_max: Nullable(Type.Integer({ minimum: 1, description: 'bytes per second' })),
})

const ProjectRate = (description: string) =>
  Nullable(Type.Integer({ minimum: 1, maximum: Number.MAX_SAFE_INTEGER, description }))

/** The schema of `ProjectIo`. */
export const ProjectIoSchema = Model('ProjectIo', {
  iops_max: ProjectRate('requests per second of each volume'),
  bandwidth_max: ProjectRate('bytes per second of each volume'),
  read_iops_max: ProjectRate('the same for reads alone'),
  read_bandwidth_max: ProjectRate('the same for reads alone'),
  write_iops_max: ProjectRate('the same for writes alone'),
  write_bandwidth_max: ProjectRate('the same for writes alone'),
  burst_ms: ProjectRate('for how long a volume can save up the allowance that it does not use'),
  suspended: Type.Boolean({ description: 'its tokens are refused, and so are reads and writes' }),
})

/** The schema of a limit on the space that only the snapshots of a volume hold. */
export const SnapshotLimit = Nullable(
  Type.String({
    maxLength: 32,
    description: "a size such as 10GiB, or a part of the volume's size such as 50%",
  }),
)

/** The schema of a limit on the sum of the sizes of a policy's volumes. */
export const OvercommitLimit = Nullable(
  Type.Number({
    exclusiveMinimum: 0,
    maximum: 1e6,
    description: 'their ratio to what its disks can hold',
  }),
)

/** Returns the schema of all settings of a table, for a reply. */
export function SettingsOf<T extends SettingTable>(table: T) {
  const fields = mapSettings(table, row => ({ ...row.type.schema, description: row.help }))
  return Type.Object(fields) as TSchema as TUnsafe<ValuesOf<T>>
}
