// The confirmation that the daemon demands for a risky request. The CLI and the console get its text from a
// dry run, and a program gets it from the error.
import { ShoalError } from './errors.ts'
import { shellQuote } from './text/shell-quote.ts'

/** What a request would do. */
export interface Consequences {
  /** Each completes the sentence "This will ...". */
  effects: readonly string[]
  /** The word that the request must repeat, or null if it needs no confirmation. */
  confirmation: string | null
}

/** @throws ShoalError `confirmation_required` unless the request needs no confirmation, or has `given` it. */
export function requireConfirmation({ effects, confirmation }: Consequences, given?: string): void {
  if (confirmation === null || given === confirmation) return
  throw new ShoalError('confirmation_required', `this would ${effects.join('; ')}`, {
    next: `run the command again with --confirm ${shellQuote(confirmation)}`,
    data: { confirmation, effects },
  })
}
