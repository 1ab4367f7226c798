// Makes the advice of an error from another peer safe to paste.
import { ShoalError } from '../../common/errors.ts'
import { shellQuote } from '../../common/text/shell-quote.ts'

const names = ['server', 'ca-file', 'token-file', 'peer'] as const

/**
 * Adds the flags that select the peer to the disk and cache commands that an error suggests. Without
 * them, a pasted `disk add --wipe` would destroy the device of the same name on another machine.
 */
export function withTargetFlags(
  { code, message, why, next, data }: ShoalError,
  flags: { [Name in (typeof names)[number]]?: string | undefined },
): ShoalError {
  const target = names
    .map(name => (flags[name] ? ` --${name} ${shellQuote(flags[name])}` : ''))
    .join('')
  const commands = /shoal (disk (add|scan)|cache (add|remove))/g
  const advice = next?.replace(commands, command => `${command}${target}`) ?? null
  return new ShoalError(code, message, { why, next: advice, data })
}
