// The schemas of the views in this folder, with which the API serializes its replies. The services
// derive their types from them, with imports of types only.
import { Type } from 'typebox'
import { Model } from '../common/schemas.ts'

/** The schema of `DeviceView`. */
export const DeviceSchema = Model('Device', {
  volume: Type.String(),
  /** The link in /dev/shoal, or the device node if the link could not be created. */
  device: Type.String(),
  path: Type.String(),
  kind: Type.String(),
  state: Type.String(),
  /** Why the device is not serving I/O, if that is known. */
  reason: Type.Union([Type.String(), Type.Null()]),
  size: Type.Union([Type.Integer({ description: 'bytes; null for an export' }), Type.Null()]),
  resize_error: Type.Union([
    Type.String({ description: 'why the device has not grown with its volume' }),
    Type.Null(),
  ]),
  generation: Type.Integer(),
  clients: Type.Integer(),
})
