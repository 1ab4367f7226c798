// The API routes for data integrity: volume scrubs, disk checks and the list of lost ranges. Scrubs
// and checks run in the background, and clients poll for their results.

import { Type } from 'typebox'
import { CheckSchema, ScrubSchema } from '../../services/volume/schemas.ts'
import { diskCheckTask } from '../../services/volume/scrub-task.ts'
import { define } from '../route.ts'
import { ById, Model, Name, Nullable } from './schemas.ts'

const Range = Model('Range', {
  offset: Type.Integer({ description: 'bytes' }),
  length: Type.Integer({ description: 'bytes' }),
})
const Ranges = Type.Array(Range)

const DamageSchema = Model('Damage', {
  ranges: Ranges,
  disputed: Type.Array(Range, {
    description: 'the ranges whose replicas differ, in the volume or in one of its snapshots',
  }),
  abandoned: Type.Object(
    { ranges: Ranges, bytes: Type.Integer() },
    {
      description:
        'the first 1,000 ranges that were given up with their placement groups, and the size of all',
    },
  ),
  unnamed_bytes: Type.Integer({
    description:
      'the most lost bytes that any one disk found but could not list; 0 if ranges is complete',
  }),
})

const ByName = Type.Object({ name: Name })
const OptionalId = Type.Object({ id: Type.Optional(Type.Integer({ minimum: 1 })) })

/** The scrub, damage and disk check routes. */
export const scrubRoutes = {
  'volume.scrub': define(
    {
      endpoint: 'POST /v1/volumes/:name/scrub',
      role: 'operator',
      summary: 'Start verifying every replica of a volume and repairing corrupt blocks',
      params: ByName,
      reply: ScrubSchema,
    },
    ({ services, caller, params }) =>
      services.scrubs.start(params.name, {
        peer: services.recordedTasks.selfId()!,
        prefix: caller.prefix,
      }),
  ),
  'volume.scrubbed': define(
    {
      endpoint: 'GET /v1/volumes/:name/scrub',
      summary: 'Show the most recent scrub of a volume, or the scrub with the given ID',
      params: ByName,
      query: OptionalId,
      reply: Nullable(ScrubSchema),
    },
    ({ services, params, query }) => services.scrubs.show(params.name, query.id ?? null),
  ),
  'volume.damage': define(
    {
      endpoint: 'GET /v1/volumes/:name/damage',
      summary: 'List the ranges of a volume that have no good replica',
      params: ByName,
      reply: DamageSchema,
    },
    ({ services, params }) => services.scrubs.damage(params.name),
  ),
  'volume.clear_lost': define(
    {
      endpoint: 'POST /v1/volumes/:name/clear-lost',
      summary: 'Let the ranges of a volume that were given up read as if they were never written',
      params: ByName,
    },
    ({ services, params }) => services.scrubs.clearLost(params.name),
  ),
  'disk.check': define(
    {
      endpoint: 'POST /v1/disks/:id/check',
      worksWithoutQuorum: true,
      role: 'operator',
      summary: 'Start verifying all data and metadata on a disk of this peer',
      params: ById,
      reply: CheckSchema,
    },
    async ({ services, params: { id: disk } }) => {
      const check = await services.scrubs.checkDisk(disk)
      const task = await services.recordedTasks.track(`scrub-disk-${disk}`, {
        kind: diskCheckTask,
        title: `the scrub of disk ${disk}`,
        data: { disk, peer: services.recordedTasks.selfId()!, scrub: check.id! },
      })
      return { ...check, ...(task && { task }) }
    },
  ),
  'disk.checked': define(
    {
      endpoint: 'GET /v1/disks/:id/check',
      summary: 'Show the progress or result of a disk check on this peer',
      params: ById,
      query: OptionalId,
      reply: CheckSchema,
    },
    ({ services, params, query }) => services.scrubs.checked(params.id, query.id ?? null),
  ),
}
