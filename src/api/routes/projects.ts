// The API routes for projects. A token that is limited to a prefix sees only its own.
import { Type } from 'typebox'
import { ProjectIoSchema } from '../../common/schemas.ts'
import { ContentsSchema } from '../../services/cluster/projects/schemas.ts'
import { define } from '../route.ts'
import { Model, Name, Nullable, OrNull } from './schemas.ts'
import { TaskId } from './tasks.ts'

const Limit = (description: string) =>
  Nullable(Type.Integer({ minimum: 0, maximum: Number.MAX_SAFE_INTEGER, description }))
const Measured = (description: string) => Nullable(Type.Integer({ description }))

const Limits = Type.Object({
  size_max: Limit('bytes; limits `size`'),
  used_max: Limit('bytes; above it, nothing can be created or enlarged, but no write fails'),
  volumes_max: Limit('limits `volumes`'),
  snapshots_max: Limit('limits `snapshots`'),
  lock_max_ms: Limit('the longest lock of a snapshot'),
  policies: Nullable(Type.Array(Name, { maxItems: 256, description: 'the only allowed policies' })),
  default_policy: Nullable(
    Type.String({ maxLength: 255, description: 'for its new volumes; or else its only policy' }),
  ),
  ...ProjectIoSchema.properties,
  keep_deleted: Type.Boolean({
    description: 'count its recycle bin towards all limits, and not only `used_max`',
  }),
  targets: Type.Array(Name, {
    maxItems: 256,
    description: 'the backup targets that its tokens may use',
  }),
  images: Type.Array(Name, {
    maxItems: 1024,
    description:
      'the snapshots outside it that they may clone; a volume stands for all of its snapshots',
  }),
})

/** A project with its limits and its use. The recycle bin is part of `used`, and with `keep_deleted` of all figures. */
export const ProjectSchema = Model('Project', {
  name: Type.String(),
  prefix: Type.String({ description: 'the start of the names of its volumes' }),
  ...Limits.properties,
  size: Type.Integer({ description: 'the sum of the sizes of its volumes, in bytes' }),
  volumes: Type.Integer(),
  snapshots: Type.Integer(),
  used: Measured('bytes without redundancy; writes count up to some minutes later'),
  used_by_snapshots: Measured('the part of `used` that only snapshots hold'),
  used_by_recycle_bin: Measured('the part of `used` that deleted volumes hold'),
  used_by_reservations: Type.Integer({
    description: 'the part that thick volumes have not written yet',
  }),
  backup_bytes: Type.Record(Type.String(), Type.Integer(), {
    description: 'what its backups take in each target, as of the last round of backups',
  }),
  room: Type.Object(
    { size: Limit('for `size`; 0 if no volume can be created'), used: Limit('for `used`') },
    {
      description: 'the bytes that are left; null without a limit',
    },
  ),
})

const ByName = Type.Object({ name: Name })

/** The `project.*` routes. */
export const projectRoutes = {
  'project.list': define(
    {
      endpoint: 'GET /v1/projects',
      summary: 'List the projects with their limits and their use',
      reply: Type.Array(ProjectSchema),
    },
    ({ services, caller }) => services.projects.list(caller.prefix),
  ),
  'project.contents': define(
    {
      endpoint: 'GET /v1/projects/:name/contents',
      summary: 'List everything that belongs to a project',
      params: ByName,
      reply: ContentsSchema,
    },
    ({ services, caller, params }) => services.projects.contents(params.name, caller.prefix),
  ),
  'project.create': define(
    {
      endpoint: 'POST /v1/projects',
      summary: 'Create a project; a limit that is omitted or null does not apply',
      body: Type.Object({
        name: Name,
        prefix: OrNull(Type.String({ description: 'default: the name and a hyphen' })),
        adopt: Type.Optional(
          Type.Boolean({ description: 'take over what a deleted project has left behind' }),
        ),
        former_targets: Type.Optional(
          Type.Array(Name, {
            description:
              'backup targets that its users can read, and that must not get the whole configuration',
          }),
        ),
        ...Type.Partial(Limits).properties,
      }),
      reply: ProjectSchema,
    },
    ({ services, body: { name, prefix, ...limits } }) =>
      services.projects.create(name, prefix, limits),
  ),
  'project.set': define(
    {
      endpoint: 'POST /v1/projects/:name',
      summary: 'Change the given limits of a project, or suspend it; null removes a limit',
      params: ByName,
      body: Type.Partial(Limits),
      reply: ProjectSchema,
    },
    ({ services, params, body }) => services.projects.set(params.name, body),
  ),
  'project.remove': define(
    {
      endpoint: 'POST /v1/projects/:name/removal',
      needsVoter: 'no_witness',
      summary: 'Suspend a project, and start a task that removes it with everything in it',
      params: ByName,
      body: Type.Object({
        with_backups: Type.Optional(Type.Boolean({ description: 'also delete its backups' })),
        confirm: Type.Optional(Type.String({ description: 'the name of the project' })),
        accept: Type.Optional(
          Type.String({
            description: 'fail unless the project still holds what it did for this `plan`',
          }),
        ),
        dry_run: Type.Optional(Type.Boolean()),
      }),
      reply: Type.Object({
        task: Nullable(TaskId),
        plan: Type.String({ description: 'identifies what the project holds' }),
        effects: Type.Array(Type.String({ description: 'completes "This will ..."' })),
        confirmation: Type.String({ description: 'what the request must have in confirm' }),
      }),
    },
    ({ services, params, body }) => services.projectRemovals.begin(params.name, body),
  ),
  'project.delete': define(
    {
      endpoint: 'DELETE /v1/projects/:name',
      summary: 'Delete a project, and keep its volumes',
      params: ByName,
    },
    async ({ services, params }) => {
      await services.projects.delete(params.name)
      return null
    },
  ),
}
