// The flags with which volume and policy commands set I/O limits.
import { Flags } from '@oclif/core'

/** Pass the parsed flags to `parseLimits`. */
export const limitFlags = {
  'iops-max': Flags.string({
    description: 'most requests per second of a volume; none removes the limit',
    helpValue: 'COUNT|none',
  }),
  'bandwidth-max': Flags.string({
    description: 'most bytes per second of a volume, for example 200MiB; none removes the limit',
    helpValue: 'SIZE|none',
  }),
}

/** The flag with which `volume create` and `volume set` set the weight. */
export const weightFlag = Flags.integer({
  description: 'share of a busy disk, relative to other volumes (default: 100)',
  min: 1,
  max: 1000,
})

/** The flag with which volume and policy commands limit the space of snapshots. */
export const snapshotSpaceFlag = {
  'snapshot-space-max': Flags.string({
    description: "most space that only a volume's snapshots hold, also as a part of its size",
    helpValue: 'SIZE|PERCENT%|none',
  }),
}
