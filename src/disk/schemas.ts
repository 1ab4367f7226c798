// The schemas of the views in this folder, with which the API serializes its replies. The services
// derive their types from them, with imports of types only.

import { Type } from 'typebox'
import { verdicts } from '../common/disk-health.ts'
import { storesMax } from '../common/disk-size.ts'
import { Model, Nullable } from '../common/schemas.ts'

const HealthSchema = Model(
  'DriveHealth',
  {
    verdict: Type.Enum([...verdicts]),
    wear_percent: Nullable(Type.Integer({ description: 'used part of the rated endurance' })),
    spare_percent: Nullable(Type.Integer({ description: 'remaining part of the spare blocks' })),
    temperature_celsius: Nullable(Type.Integer()),
    media_errors: Nullable(Type.Integer()),
    new_media_errors: Nullable(Type.Integer({ description: 'their rise in the last day' })),
    power_on_hours: Nullable(Type.Integer()),
    wear_out_date: Nullable(Type.String({ description: 'when the wear will reach 100 %' })),
    why_unknown: Nullable(Type.String({ description: 'null on peers other than the owner' })),
  },
  { description: 'the SMART data of the drive; what it does not report is null' },
)

/** The schema of `DiskView`. */
export const DiskSchema = Model('Disk', {
  id: Type.Integer(),
  peer: Type.String(),
  path: Type.String(),
  /** The drive's model and serial number, as last seen while the disk was in service. */
  model: Nullable(Type.String()),
  serial: Nullable(Type.String({ description: 'it remains known after the drive has failed' })),
  size: Type.Integer({ description: 'bytes' }),
  used: Nullable(
    Type.Integer({ description: 'bytes; null on peers other than the owner of the disk' }),
  ),
  class: Type.String(),
  encrypted: Type.Boolean(),
  weight: Type.Integer(),
  labels: Type.Array(Type.String()),
  reserve: Type.Integer({ description: 'bytes kept free' }),
  fill_factor: Type.Number({
    description: 'correction of the data share for the measured fill level',
  }),
  state: Type.String(),
  reason: Nullable(
    Type.String({ description: 'why the disk is out of service, as reported by its peer' }),
  ),
  write_us: Nullable(
    Type.Integer({ description: 'median latency of a small write, in microseconds' }),
  ),
  scrubbed_at: Nullable(Type.String({ description: 'the end of its last complete scrub' })),
  /** Number of PGs with a replica on this disk. */
  groups: Type.Integer(),
  only_copies: Type.Integer({ description: 'PGs whose only in-sync replica is here' }),
  stats: Nullable(Type.Record(Type.String(), Type.Number())),
  health: HealthSchema,
})

export const DiskClass = Type.Enum(['nvme', 'ssd', 'hdd'])

/** The schema of a drive or partition that `lsblk` finds on this machine. */
export const BlockDeviceSchema = Model('BlockDevice', {
  path: Type.String(),
  size: Type.Integer({ description: 'bytes' }),
  type: Type.String(),
  class: DiskClass,
  model: Type.String(),
  serial: Type.String(),
  refusal: Nullable(
    Type.String({ description: 'why the device cannot be added in its current state' }),
  ),
})

/** The schema of the number of disks into which `disk add` divides a drive. */
export const StoreCount = Type.Integer({
  minimum: 1,
  maximum: storesMax,
  description:
    'divide the drive into this many partitions, and add each as a disk; by default up to 4 for an NVMe drive, if the peer has cores to spare',
})

/** The schema of the request field that extends an operation on a disk to all disks on its drive. */
export const WholeDrive = Type.Boolean({ description: 'include all disks on the same drive' })
