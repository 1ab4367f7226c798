// The API routes that dump, plan and apply a cluster file (docs/operating/automation.md).
import { type Static, Type } from 'typebox'
import type { Caller } from '../../common/roles.ts'
import type { Api } from '../client.ts'
import { define } from '../route.ts'
import { PlanSchema } from './placement.ts'
import { Model, Name, Nullable, Secret } from './schemas.ts'

const bodyBytesMax = 16 * 2 ** 20

const fileFields = {
  file: Secret(
    Type.String({
      minLength: 0,
      maxLength: bodyBytesMax,
      description: 'the text, in TOML or JSON',
    }),
  ),
  files: Type.Optional(
    Type.Record(Type.String(), Secret(Type.String({ minLength: 0, maxLength: 524_288 })), {
      maxProperties: 10_000,
      description: 'the contents of the files that keys such as secret_file name, by path',
    }),
  ),
  credentials: Type.Optional(
    Secret(
      Type.String({ description: 'a credentials file for the buckets whose entry names none' }),
    ),
  ),
  prune: Type.Optional(
    Type.Array(Name, { description: 'delete the objects of these sections that the file omits' }),
  ),
}

const PlanRequestSchema = Type.Object({
  ...fileFields,
  bytes_per_second: Type.Optional(
    Type.Number({ exclusiveMinimum: 0, description: 'the copy rate that the forecast assumes' }),
  ),
})

const ApplyRequestSchema = Type.Object({
  ...fileFields,
  confirm: Type.Optional(Type.String({ description: 'that of the plan, if it has risks' })),
  risks: Type.Optional(
    Type.Array(Type.String({ maxLength: 65_536 }), {
      maxItems: 100_000,
      description: 'those of the plan that was shown; any other is then refused',
    }),
  ),
})

const Keys = (description: string) => Type.Unknown({ description })

const FilePlanSchema = Model('ClusterFilePlan', {
  changes: Type.Array(
    Model('ClusterFileChange', {
      action: Type.Enum(['create', 'change', 'delete']),
      kind: Type.String({ description: 'the section' }),
      name: Type.String(),
      from: Keys('an object with the present values of the keys that differ'),
      to: Keys('an object with their values in the file'),
      risk: Nullable(Type.String({ description: 'it completes the sentence "This will ..."' })),
      note: Nullable(Type.String()),
      text: Type.String({ description: 'the change on one line' }),
    }),
  ),
  notes: Type.Array(Type.String(), { description: 'what stays although it differs from the file' }),
  risks: Type.Array(Type.String(), { description: 'those of the changes and of the forecast' }),
  confirm: Nullable(Type.String({ description: 'the name that confirms the risks' })),
  forecast: Type.Optional(PlanSchema),
  task: Type.Optional(Type.String({ description: 'the ID of the task that makes the changes' })),
})

/** A cluster file with what belongs to it. */
export type FileRequest = Static<typeof PlanRequestSchema> & Static<typeof ApplyRequestSchema>
/** The changes that a cluster file needs. */
export type FilePlan = Static<typeof FilePlanSchema>

/** The service for cluster files. It is itself a client of the API, so the daemon implements it. */
export interface ClusterFiles {
  /** Provides the clients through which it reads and changes the cluster. */
  connect: (clientOf: (caller: Caller) => Api) => void
  dump: (caller: Caller, format: 'toml' | 'json') => Promise<string>
  plan: (caller: Caller, request: FileRequest) => Promise<FilePlan>
  apply: (caller: Caller, request: FileRequest) => Promise<FilePlan>
}

/** The `cluster_file.*` routes. */
export const clusterFileRoutes = {
  'cluster_file.dump': define(
    {
      endpoint: 'GET /v1/cluster-file',
      summary: 'Describe the configuration of the cluster as a file, without its secrets',
      query: Type.Object({ format: Type.Optional(Type.Enum(['toml', 'json'])) }),
      reply: Model('ClusterFile', { file: Type.String() }),
    },
    async ({ services, caller, query }) => ({
      file: await services.clusterFiles.dump(caller, query.format ?? 'toml'),
    }),
  ),
  'cluster_file.plan': define(
    {
      endpoint: 'POST /v1/cluster-file/plan',
      role: 'viewer',
      isReadOnly: true,
      needsVoter: true,
      bodyBytesMax,
      summary: 'List the changes that would make the cluster match a file',
      body: PlanRequestSchema,
      reply: FilePlanSchema,
    },
    ({ services, caller, body }) => services.clusterFiles.plan(caller, body),
  ),
  'cluster_file.apply': define(
    {
      endpoint: 'POST /v1/cluster-file',
      role: 'operator',
      needsVoter: true,
      bodyBytesMax,
      summary: 'Start a task that makes the cluster match a file, unless it does already',
      body: ApplyRequestSchema,
      reply: FilePlanSchema,
    },
    ({ services, caller, body }) => services.clusterFiles.apply(caller, body),
  ),
}
