// Describes an operation that the operator can start: its form, its dry run, its confirmation and the
// equivalent command. `ActionDialog` renders any such description.
import type { ComponentChildren } from 'preact'
import { ShoalError } from '../../../common/errors.ts'
import type { Role } from '../../../common/roles.ts'
import { shellQuote } from '../../../common/text/shell-quote.ts'
import type { ActionId } from './action-ids.ts'
import type { ConsoleClient } from './client.ts'
import { someOf } from './text.ts'

/** An input of a form. Give it the name of the API's field, so that it shows that field's errors. */
export interface Field {
  name: string
  label: string
  /** Default: `text`, or a choice if there are `options`. `lines` is a text of several lines. */
  type?: 'text' | 'lines' | 'password' | 'checkbox' | 'file'
  /** The values to choose from. An empty one is shown as the placeholder. */
  options?: readonly string[]
  /** Values to offer for a text, each with a description. */
  suggest?: (client: ConsoleClient) => Promise<[string, string][]>
  initial?: string
  placeholder?: string
  hint?: string
  isOptional?: boolean
  /** The flag that stands for the field, unless its name or the action's command shows that. */
  flag?: string
  /** The lowest role to which the field is offered. Default: that of the action. */
  role?: Role
  /** Whether it names a new volume, which must have the prefix of a limited token. */
  isNewVolume?: boolean
}

/** The result of an action that has more to say than a notice. The dialog stays open to show it. */
export interface Outcome {
  notice: string
  /** What the operator must copy, because it is shown only once. */
  secret?: string
  /** How the result differs from what the operator may expect. */
  warnings?: string[]
}

/** How far a long action has come. */
export interface Progress {
  text: string
  /** From 0 to 1. */
  share: number
  /** The text of the button that aborts the action's signal. */
  stopLabel: string
}

/** The link between a running action and its dialog. It can be stopped once it has reported. */
export interface Work {
  signal: AbortSignal
  report: (progress: Progress) => void
}

/** The notice of an action that has found nothing to do. */
export const unchangedNotice = 'Nothing was changed'

/**
 * An operation that the console offers as a button with a dialog, bound to the objects that it acts
 * on.
 */
export interface Action {
  id: ActionId
  /** The text of the button that opens the dialog. */
  label: string
  title: string
  /** The text of the button that runs it. Default: `label`. */
  submitLabel?: string
  /** The lowest role to which the action is offered. */
  role: Role
  /** Whether the action destroys data or interrupts clients. */
  isDestructive?: boolean
  /** Whether it succeeds without a change of the cluster, as a test message does. */
  changesNothing?: boolean
  description?: ComponentChildren
  fields?: Field[]
  /** Checks the request without changing anything. The action cannot run until this has succeeded. */
  preview?: (client: ConsoleClient, form: Form) => Promise<ComponentChildren>
  /** Returns the name that the operator must type, if any. */
  confirm?: (form: Form) => string | null
  /** Returns the equivalent commands, one per line. It must not throw. */
  command: (form: Form) => string
  /** Performs the action, and returns the text that confirms it. */
  run: (client: ConsoleClient, form: Form, work: Work) => Promise<string | Outcome>
}

/** The current input of a dialog. */
export class Form {
  readonly #values: Readonly<Record<string, string>>
  /** The file that was chosen in the field of the type `file`, whose text is its name. */
  readonly file: File | undefined

  constructor(values: Readonly<Record<string, string>>, file?: File) {
    this.#values = values
    this.file = file
  }

  text(name: string): string {
    return this.#values[name]?.trim() ?? ''
  }

  isSet(name: string): boolean {
    return this.text(name) !== ''
  }

  /** Returns the items of a field that are separated by commas or spaces. */
  list(name: string): string[] {
    return this.text(name)
      .split(/[\s,]+/)
      .filter(Boolean)
  }

  /** Returns the parsed field. An error of `parser` is attributed to it. */
  parse<T>(name: string, parser: (text: string) => T): T {
    try {
      return parser(this.text(name))
    } catch (thrown) {
      if (!(thrown instanceof ShoalError)) throw thrown
      const { code, message, why, next } = thrown
      throw new ShoalError(code, message, { why, next, data: { invalid_field: name } })
    }
  }

  /** Parses the field `name` of the form, and returns null if it is empty. */
  optional<T>(name: string, parser: (text: string) => T): T | null {
    return this.isSet(name) ? this.parse(name, parser) : null
  }

  /** Returns the field as a word of a command, or its name in capitals while it is empty. */
  word(name: string): string {
    return this.isSet(name) ? shellQuote(this.text(name)) : name.toUpperCase()
  }

  /** Returns ` --FLAG VALUE` for each field that is set. `flags` maps the flags to the fields. */
  flags(flags: Record<string, string>): string {
    const given = Object.entries(flags).filter(([, name]) => this.isSet(name))
    const argumentOf = (name: string) => (this.text(name) === checked ? '' : ` ${this.word(name)}`)
    return given.map(([flag, name]) => ` --${flag}${argumentOf(name)}`).join('')
  }
}

/** The value of a checkbox that is checked. */
export const checked = '✓'

/** Parses a whole number. @throws ShoalError `usage`. */
export function parseCount(text: string): number {
  if (/^\d+$/.test(text)) return Number(text)
  throw new ShoalError('usage', `"${text}" is not a whole number`)
}

/** The codes of the errors that the operator may avoid by changing the form's input. */
const inputCodes = ['bad_request', 'usage', 'not_found', 'exists', 'refused', 'unsupported']

/** Returns the name of the field that `error` concerns, if it concerns one. */
export function fieldOf(error: unknown, fields: readonly Field[]): string | undefined {
  if (!(error instanceof ShoalError)) return undefined
  const names = fields.filter(field => field.type !== 'checkbox').map(field => field.name)
  const stated = String(error.data?.invalid_field)
    .split('.')
    .findLast(part => names.includes(part))
  if (stated) return stated
  if (error.code === 'exists' && names.includes('name')) return 'name'
  if (!inputCodes.includes(error.code)) return undefined
  if (names.length === 1) return names[0]
  // An error that concerns a `volume` belongs to the field `volume` or `volumes`.
  const kind = error.data?.concerns
  return names.find(name => name === kind || name === `${kind}s`)
}

/**
 * Returns a `run` that calls `act` for each name, and stops at the first error. A second attempt
 * skips the names that have succeeded. `verb` begins the confirmation.
 */
export function forEachName(
  names: readonly string[],
  verb: string,
  act: (client: ConsoleClient, name: string, form: Form) => Promise<unknown>,
): Action['run'] {
  const done: string[] = []
  return async (client, form) => {
    for (const name of names.filter(one => !done.includes(one))) {
      await act(client, name, form).catch(thrown => {
        if (done.length === 0 || !(thrown instanceof ShoalError)) throw thrown
        const { code, message, why, next } = thrown
        throw new ShoalError(code, `${message} (${verb} before that: ${someOf(done)})`, {
          why,
          next,
        })
      })
      done.push(name)
    }
    return `${verb} ${someOf(names)}`
  }
}
