// Refuses the empty values of a command line. An unset shell variable expands to one, and a command that
// took it for an omitted flag would act on more than it was asked to. `PrintingCommand` applies this to
// every command.
import type { Interfaces } from '@oclif/core'
import { ShoalError } from '../../common/errors.ts'

/** Marks a flag or an argument whose value may be empty. The last argument stands for all further ones. */
export function orEmpty<T extends object>(definition: T): T {
  return { ...definition, allowsEmpty: true }
}

type Definitions = Record<string, object>

/**
 * Checks the parsed values of `command`. A value that has only white space counts as empty.
 * @throws ShoalError `usage`, which names the flag or the argument.
 */
export function refuseEmptyValues(
  command: { flags?: Definitions; args?: Definitions },
  parsed: Pick<Interfaces.ParserOutput, 'flags' | 'argv'>,
): void {
  for (const [name, value] of Object.entries(parsed.flags))
    refuseEmpty(`the value of --${name}`, command.flags?.[name], value)
  const args = Object.entries(command.args ?? {})
  for (const [position, value] of parsed.argv.entries()) {
    const [name = '', definition] = args[position] ?? args.at(-1) ?? []
    refuseEmpty(`the argument ${name.toUpperCase()}`, definition, value)
  }
}

function refuseEmpty(title: string, definition: object | undefined, value: unknown): void {
  if (definition && 'allowsEmpty' in definition) return
  if (![value].flat().some(one => typeof one === 'string' && one.trim() === '')) return
  throw new ShoalError('usage', `${title} is empty`, {
    next: 'give a value; if it comes from a shell variable, check that the variable is set',
  })
}
