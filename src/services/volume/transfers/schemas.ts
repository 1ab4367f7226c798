// The schemas of the views in this folder, with which the API serializes its replies. The services
// derive their types from them, with imports of types only.

import { Type } from 'typebox'
import { Nullable } from '../../../common/schemas.ts'

export const Identity = Type.String({ pattern: '^[0-9a-f]{32}$' })

/** The schema of `DigestView`. */
export const DigestSchema = Type.Object({
  name: Type.String({ description: 'VOLUME@SNAPSHOT' }),
  identity: Identity,
  size: Type.Integer({ description: 'bytes' }),
  algorithm: Type.Enum(['sparse-sha256', 'sha256']),
  digest: Type.String({ description: '64 hex digits' }),
})

/** The schema of `DiffView`. */
export const DiffSchema = Type.Object({
  size: Type.Integer({ description: 'size of the snapshot in bytes' }),
  ranges: Type.Array(
    Type.Object({
      offset: Type.Integer(),
      length: Type.Integer(),
      zero: Type.Boolean({ description: 'the range now reads as zeros' }),
    }),
  ),
  next: Nullable(Type.Integer({ description: 'offset of the next page; null after the last' })),
})
