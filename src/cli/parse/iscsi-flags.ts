// The flags that the `shoal host` and `shoal export` commands share for iSCSI.
import { Flags } from '@oclif/core'
import type { ApiClient } from '../../api/client.ts'
import { ShoalError } from '../../common/errors.ts'
import { readSecret } from '../secret.ts'

/** Returns a flag that may be repeated, or hold several values separated by commas. */
export function listFlag(description: string, helpValue: string) {
  const list = { multiple: true, multipleNonGreedy: true, delimiter: ',' } as const
  return Flags.string({ description, helpValue, ...list })
}

/** The flags that give hosts access to a target. */
export const accessFlags = {
  host: listFlag('host that may read and write', 'NAME'),
  'read-only-host': listFlag('host that may only read', 'NAME'),
}

/** Returns whether a volume or a snapshot is exported over NBD. */
export async function hasNbdExport(api: ApiClient, name: string): Promise<boolean> {
  const kinds = ['nbd', 'vhost-user']
  return (await api.call('export.list')).some(
    one => one.volume === name && kinds.includes(one.kind),
  )
}

/** The flags of `shoal host create` and `shoal host set`. */
export const hostFlags = {
  initiator: listFlag('iSCSI name or NVMe qualified name of the host', 'IQN'),
  network: listFlag('network from which the host may connect, or "any"', 'ADDRESS/BITS'),
  chap: Flags.boolean({
    description: 'require a secret for iSCSI and NVMe, and print a new one',
    allowNo: true,
  }),
  'mutual-chap': Flags.boolean({
    description: 'like --chap, with a second secret by which the host verifies the target',
  }),
  'secret-stdin': Flags.boolean({
    description: "read the host's secret from standard input instead of generating it",
  }),
}

/**
 * Converts `hostFlags` to the fields of a request, with null for what was not given.
 * @throws ShoalError `usage` if the secret on standard input is invalid.
 */
export async function hostSettings(flags: {
  network?: string[] | undefined
  chap?: boolean | undefined
  'mutual-chap'?: boolean | undefined
  'secret-stdin'?: boolean | undefined
}) {
  const secret = flags['secret-stdin'] ? await readSecret('CHAP secret: ') : null
  if (secret !== null && !/^[!-~]{12,64}$/.test(secret)) {
    throw new ShoalError('usage', 'invalid CHAP secret', {
      next: 'use 12 to 64 printable characters without spaces; Windows accepts at most 16',
    })
  }
  let chap: 'none' | 'one_way' | 'mutual' | null = null
  if (flags['mutual-chap']) chap = 'mutual'
  else if (flags.chap !== undefined) chap = flags.chap ? 'one_way' : 'none'
  return { networks: flags.network?.filter(one => one !== 'any') ?? null, chap, secret }
}
