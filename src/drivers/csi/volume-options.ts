// The options that a storage class gives its volumes: encryption, thick provisioning, compression and I/O
// limits. `VolumeService` applies them after it has created a volume, and again with each retry.
import type { ApiClient } from '../../api/client.ts'
import type { Reply } from '../../api/contract.ts'
import { checkCompressible } from '../../common/compressible.ts'
import { type LimitChanges, parseLimits } from '../../common/io-limits.ts'
import { CsiError, toCsiError } from './errors.ts'

/** The names of the parameters that `parseOptions` reads. */
export const optionParameters = ['encrypt', 'thick', 'compress', 'iopsMax', 'bandwidthMax']

const limitParameters = {
  iopsMax: { option: 'iops-max', example: '"5000"' },
  bandwidthMax: { option: 'bandwidth-max', example: '200Mi' },
} as const

/** The options of a storage class. */
export interface VolumeOptions {
  encrypt: boolean
  thick: boolean
  /** Null keeps the setting of the policy or, for a clone, of its source. */
  compress: boolean | null
  limits: LimitChanges
}

/** @throws CsiError `INVALID_ARGUMENT`, or ShoalError `usage`, for an invalid value or combination. */
export function parseOptions(parameters: Record<string, string>): VolumeOptions {
  const flag = (key: string) => {
    const text = parameters[key]
    if (text === undefined) return null
    if (text === 'true' || text === 'false') return text === 'true'
    throw new CsiError('INVALID_ARGUMENT', `${key} must be "true" or "false"`)
  }
  const options = {
    encrypt: flag('encrypt') ?? false,
    thick: flag('thick') ?? false,
    compress: flag('compress'),
    limits: { ...parseLimit('iopsMax', parameters), ...parseLimit('bandwidthMax', parameters) },
  }
  checkCompressible(options)
  return options
}

function parseLimit(key: keyof typeof limitParameters, parameters: Record<string, string>) {
  const text = parameters[key]
  // A new volume has no limit of its own that `none` could remove.
  if (text === undefined || text === 'none') return null
  const { option, example } = limitParameters[key]
  try {
    // Kubernetes writes the unit MiB as Mi.
    return parseLimits({ [option]: text.replace(/i$/, 'iB') })
  } catch {
    throw new CsiError(
      'INVALID_ARGUMENT',
      `invalid ${key} "${text}"; use a value such as ${example}`,
    )
  }
}

/**
 * Gives a volume the options that it lacks. Idempotent.
 * @throws CsiError `ABORTED`, whatever the cause. After a final error, Kubernetes would assume that no
 *   volume exists, and would never delete it.
 */
export async function applyOptions(
  api: ApiClient,
  volume: Reply<'volume.show'>,
  { encrypt, thick, compress, limits }: VolumeOptions,
): Promise<void> {
  const same = { params: { name: volume.name }, ifId: volume.id }
  try {
    if (Object.keys(limits).length > 0) await api.call('volume.limit', { ...same, body: limits })
    if (compress !== null && compress !== volume.compressed)
      await api.call('volume.set_compression', { ...same, body: { compressed: compress } })
    if (thick && !volume.thick) await api.call('volume.set_thick', { ...same, body: { thick } })
    // A clone's own key covers only what it writes.
    if (encrypt && volume.parent?.unencrypted) await api.call('volume.flatten', same)
  } catch (thrown) {
    const cause = toCsiError(thrown).message
    throw new CsiError('ABORTED', `${volume.name} lacks an option of its storage class: ${cause}`)
  }
}
