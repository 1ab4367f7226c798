// The flags that `shoal project create` and `shoal project set` share.
import { Flags, type Interfaces } from '@oclif/core'
import type { Contract } from '../../api/contract.ts'
import { projectLimits } from '../../common/project-limits.ts'

type ProjectChanges = Contract['project.set']['body']

const limit = (description: string, helpValue: string) =>
  Flags.string({ description: `${description}, or none`, helpValue })

const list = (description: string, helpValue: string) =>
  Flags.string({
    description: `${description}; can be repeated`,
    helpValue,
    multiple: true,
    multipleNonGreedy: true,
    delimiter: ',',
  })

/** The flags that set the limits and the permissions of a project. */
export const projectFlags = {
  'size-max': limit('limit on the sum of the sizes of its volumes', 'SIZE'),
  'used-max': limit('limit on the space that its volumes and snapshots use', 'SIZE'),
  'volumes-max': limit('limit on the number of its volumes', 'COUNT'),
  'snapshots-max': limit('limit on the number of its snapshots', 'COUNT'),
  'lock-max': limit('longest lock of a snapshot', 'DURATION'),
  'iops-max': limit('most requests per second of each volume', 'COUNT'),
  'bandwidth-max': limit('most bytes per second of each volume', 'SIZE'),
  'read-iops-max': limit('most reads per second of each volume', 'COUNT'),
  'read-bandwidth-max': limit('most bytes that each volume reads per second', 'SIZE'),
  'write-iops-max': limit('most writes per second of each volume', 'COUNT'),
  'write-bandwidth-max': limit('most bytes that each volume writes per second', 'SIZE'),
  burst: limit('how long a volume can save up the I/O that it does not use', 'DURATION'),
  'default-policy': limit('policy of its new volumes', 'NAME'),
  policy: list('policy that its volumes may use, or any', 'NAME'),
  target: list('backup target that its tokens may use, or none', 'NAME'),
  image: list(
    'snapshot outside the project that its tokens may clone, a volume for all of its snapshots, or none',
    'VOLUME[@NAME]',
  ),
  'keep-deleted': Flags.boolean({
    description: 'keep counting its deleted volumes towards all limits, not only --used-max',
    allowNo: true,
  }),
}

/** Returns the limits that the flags name, as fields of the API. @throws ShoalError `usage`. */
export function parseProjectFlags(
  flags: Interfaces.InferredFlags<typeof projectFlags>,
): ProjectChanges {
  const values: ProjectChanges = {}
  for (const { field, flag, parse } of projectLimits) {
    const text = flags[flag]
    if (text !== undefined) values[field] = text === 'none' ? null : parse(text)
  }
  if (flags['keep-deleted'] !== undefined) values.keep_deleted = flags['keep-deleted']
  const defaultPolicy = flags['default-policy']
  if (defaultPolicy !== undefined)
    values.default_policy = defaultPolicy === 'none' ? null : defaultPolicy
  const listed = (names: string[]) => (names.join() === 'none' ? [] : names.toSorted())
  if (flags.target) values.targets = listed(flags.target)
  if (flags.image) values.images = listed(flags.image)
  if (flags.policy === undefined) return values
  return { ...values, policies: flags.policy.join() === 'any' ? null : flags.policy }
}
