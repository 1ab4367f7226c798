// The schemas of a forecast (forecast.ts), from which its types derive.
import { Type } from 'typebox'
import { Model, Nullable } from '../../../common/schemas.ts'

function Tolerance(description: string) {
  const count = Type.Integer()
  return Model('Tolerance', { disk: count, peer: count, rack: count, zone: count }, { description })
}

const Service = Model('PolicyService', {
  members: Type.Integer({ description: 'the replicas or shards of the least protected PG' }),
  min_in_sync: Type.Integer(),
  class: Nullable(Type.String()),
  uses_hard_disks: Type.Boolean(),
  available: Nullable(Type.Integer({ description: 'bytes; null if a disk has not reported' })),
  tolerates: Tolerance('the simultaneous failures that lose no data'),
  writes_tolerate: Tolerance('the simultaneous failures after which writes continue'),
})

/** The schema of what a change does to one policy: its redundancy and space before and after. */
export const EffectSchema = Model('PolicyEffect', {
  policy: Type.String(),
  before: Service,
  after: Service,
})

/** The schema of a way in which a change worsens a policy, and so needs a confirmation. */
export const RiskSchema = Model('Risk', {
  code: Type.Enum(['less_redundancy', 'slower_media', 'no_space', 'less_space']),
  policy: Type.String(),
  message: Type.String({ description: 'it completes the sentence "This will ..."' }),
})
