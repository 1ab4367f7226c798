// The base classes and shared flags of the commands in src/commands. They provide the API client,
// output helpers and the confirmation prompt.
import { Command, Flags } from '@oclif/core'
import { ApiClient } from '../api/client.ts'
import { ShoalError } from '../common/errors.ts'
import { checkName } from '../common/names.ts'
import { type ConfirmValues, confirm } from './confirm.ts'
import { type ListOptions, renderJson } from './format/output.ts'
import { resolveServer, type ServerValues } from './server-address.ts'

/** The `--json` flag, which every command accepts. */
export const jsonFlag = Flags.boolean({ description: 'print output as JSON', helpGroup: 'GLOBAL' })

const serverFlags = {
  server: Flags.string({
    description:
      'daemon to connect to: unix:PATH, or https://HOST:PORT with a token; several of those, separated by commas, are tried in turn',
    env: 'SHOAL_SERVER',
    helpValue: 'ADDRESS',
    helpGroup: 'GLOBAL',
  }),
  'token-file': Flags.string({
    description: 'file with the token for an https server (default: the value of SHOAL_TOKEN)',
    helpValue: 'PATH',
    helpGroup: 'GLOBAL',
  }),
  'ca-file': Flags.string({
    description: 'CA certificate with which to verify an https server',
    env: 'SHOAL_CA_FILE',
    helpValue: 'PATH',
    helpGroup: 'GLOBAL',
  }),
  peer: Flags.string({
    description: 'run the command on this peer, through the daemon that --server selects',
    helpValue: 'NAME',
    helpGroup: 'GLOBAL',
  }),
}

/** The parsed flags that select a daemon. */
export interface ClientValues extends ServerValues {
  peer?: string | undefined
}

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

/** The flag of commands that change a volume, for scripts that reuse names. */
export const ifIdFlag = {
  'if-id': Flags.integer({
    description: 'fail unless the volume has this ID',
    helpValue: 'ID',
    min: 1,
  }),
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
  static override baseFlags = { json: jsonFlag, ...serverFlags }

  protected client(flags: ClientValues): ApiClient {
    const api = new ApiClient(resolveServer(flags, process.env.SHOAL_TOKEN))
    return flags.peer === undefined ? api : api.onPeer(checkName('peer', flags.peer))
  }

  /**
   * Returns the client for a command that also acts on the machine on which it runs.
   * @throws ShoalError `usage` if the flags select a daemon that may be on another machine.
   */
  protected localClient(flags: ClientValues): ApiClient {
    const api = this.client(flags)
    if (api.isLocal) return api
    throw new ShoalError('usage', 'this command cannot run remotely', {
      why: 'it changes the machine on which it runs',
      next: 'log in to the peer, and run it without --peer and without an https server',
    })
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
