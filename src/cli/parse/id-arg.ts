// The positional argument of commands that take the numeric ID of an object, such as a disk.
import { Args } from '@oclif/core'
import { ShoalError } from '../../common/errors.ts'

/**
 * Defines a required ID argument. `kind` names the object, and `listCommand` is suggested when the
 * value is not a number.
 */
export function idArg(kind: string, listCommand: string) {
  return Args.integer({
    required: true,
    description: `${kind} ID`,
    parse: async text => {
      // Logs and tables abbreviate disk 3 as d3.
      const digits = kind === 'disk' ? text.replace(/^d/, '') : text
      const value = Number(digits)
      if (/^\d+$/.test(digits) && Number.isSafeInteger(value)) return value
      throw new ShoalError('usage', `invalid ${kind} ID "${text}": expected a number`, {
        next: `${listCommand} shows the IDs`,
      })
    },
  })
}
