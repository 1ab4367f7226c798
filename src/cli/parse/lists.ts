// Parses comma-separated flag values, such as `a,b` and `rack=r1,zone=z1`.
import { Flags } from '@oclif/core'
import { ShoalError } from '../../common/errors.ts'

/** Returns the flag `--label` for the labels of disks. Each value may hold several. */
export function diskLabelFlag(description: string) {
  return Flags.string({
    description: `${description}; may be repeated`,
    helpValue: 'LABEL',
    multiple: true,
    multipleNonGreedy: true,
  })
}

/** Splits at commas, trims each name and drops empty ones. */
export function parseNames(text: string): string[] {
  return text
    .split(',')
    .map(name => name.trim())
    .filter(name => name !== '')
}

/**
 * Parses `key=value` pairs. A value may be empty.
 * @throws ShoalError `usage` if there is no pair, or a key is repeated or not in `keys`.
 */
export function parsePairs(text: string, keys: readonly string[]): Map<string, string> {
  const pairs = new Map<string, string>()
  for (const word of parseNames(text)) {
    const split = word.indexOf('=')
    const key = word.slice(0, split)
    if (split < 0 || !keys.includes(key) || pairs.has(key)) throw badPairs(text, keys)
    pairs.set(key, word.slice(split + 1))
  }
  if (pairs.size === 0) throw badPairs(text, keys)
  return pairs
}

function badPairs(text: string, keys: readonly string[]): ShoalError {
  return new ShoalError('usage', `invalid key=value list "${text}"`, {
    next: `use ${keys.map(key => `${key}=VALUE`).join(',')}, with each key at most once`,
  })
}
