// The base classes and shared flags of the commands in src/commands. They provide the API client,
// output helpers and the confirmation prompt.
import { Command, Flags } from '@oclif/core'
import { ApiClient } from '../api/client.ts'
import { type ConfirmValues, confirm } from './confirm.ts'
import { type ListOptions, renderJson } from './format/output.ts'
import { serverSocket } from './server-address.ts'

/** The `--json` flag, which every command accepts. */
export const jsonFlag = Flags.boolean({ description: 'print output as JSON', helpGroup: 'GLOBAL' })

const serverFlag = Flags.string({
  description: 'API socket of the daemon to connect to',
  env: 'SHOAL_SERVER',
  helpValue: 'unix:PATH',
  helpGroup: 'GLOBAL',
})

/** The flags of all list commands. */
export const listFlags = {
  output: Flags.string({
    char: 'o',
    description: 'output format',
    options: ['table', 'wide', 'json', 'name'],
    default: 'table',
  }),
  'no-headers': Flags.boolean({ char: 'H', description: 'omit the header line' }),
  parsable: Flags.boolean({ char: 'p', description: 'print exact, parsable numbers' }),
}

/** The flags of destructive commands. Only `--confirm` confirms; `--yes` alone does not. */
export const confirmFlags = {
  yes: Flags.boolean({
    char: 'y',
    description: 'never prompt: fail if confirmation is needed and --confirm is missing',
  }),
  confirm: Flags.string({
    description: 'confirm by naming the affected object, instead of typing it at the prompt',
    helpValue: 'NAME',
  }),
}

/** A command that prints results to stdout and notes for the operator to stderr. */
export abstract class PrintingCommand extends Command {
  /** Passes errors on to `main`, which prints them and sets the exit code. */
  protected override catch(error: Error): Promise<never> {
    return Promise.reject(error)
  }

  /** Prints a result to stdout: `value` as JSON if `isJson`, otherwise `text()`. */
  protected print(isJson: boolean, value: unknown, text: () => string): void {
    const shown = isJson ? renderJson(value) : text()
    if (shown !== '') process.stdout.write(`${shown}\n`)
  }

  /** Prints a line to stderr, where it does not disturb scripts that parse the result. */
  protected note(text: string): void {
    process.stderr.write(`${text}\n`)
  }
}

/** A command that calls the API of a daemon. */
export abstract class ShoalCommand extends PrintingCommand {
  static override baseFlags = { json: jsonFlag, server: serverFlag }

  protected client(flags: { server?: string | undefined }): ApiClient {
    return new ApiClient(serverSocket(flags.server))
  }

  protected listOptions(flags: {
    output: string
    'no-headers': boolean
    parsable: boolean
    json: boolean
  }): ListOptions {
    return {
      output: flags.json ? 'json' : flags.output,
      hasHeader: !flags['no-headers'],
      isExact: flags.parsable,
    }
  }

  /** Requires the operator to confirm `action` with `name`; see `confirm`. */
  protected confirmDestructive(action: string, name: string, flags: ConfirmValues): Promise<void> {
    return confirm(action, name, flags)
  }
}
