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
