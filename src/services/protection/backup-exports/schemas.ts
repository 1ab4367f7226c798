// The schema of the view in this folder, with which the API serializes its replies.

import { Type } from 'typebox'
import { Model, Nullable } from '../../../common/schemas.ts'

/** The schema of `BackupExportView`. */
export const BackupExportSchema = Model('BackupExport', {
  id: Type.String(),
  backup: Type.String({ description: 'TARGET/VOLUME@SNAPSHOT' }),
  peer: Type.String({ description: 'the peer that serves it' }),
  socket: Nullable(Type.String({ description: 'the path of its NBD socket, on that peer only' })),
  uri: Nullable(Type.String({ description: 'its NBD address, on that peer only' })),
  size: Type.Integer({ description: 'bytes' }),
  block_size: Type.Integer(),
  mounted_at: Nullable(Type.String({ description: 'the directory, if it belongs to a mount' })),
  error: Nullable(Type.String({ description: 'why a read has failed' })),
})
