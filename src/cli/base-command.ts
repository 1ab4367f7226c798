// The base classes and shared flags of the commands in src/commands. They provide the API client,
// output helpers and the confirmation prompt.

import { isDeepStrictEqual } from 'node:util'
import { Command, Flags, type Interfaces } from '@oclif/core'
import { ApiClient } from '../api/client.ts'
import { ShownObjects } from '../api/shown-objects.ts'
import { ShoalError } from '../common/errors.ts'
import { checkName } from '../common/names.ts'
import { notTextError } from '../common/text/decode.ts'
import { printable } from '../common/text/printable.ts'
import { type ConfirmValues, confirm, mayPrompt } from './confirm.ts'
import { type ListOptions, renderJson } from './format/output.ts'
import { refuseEmptyValues } from './parse/empty-values.ts'
import { meansAbsent } from './repeatable.ts'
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

/** The flags of destructive commands. Only `--confirm` confirms. */
export const confirmFlags = {
  'no-prompt': Flags.boolean({
    aliases: ['yes'],
    charAliases: ['y'],
    description: 'fail instead of asking, if confirmation is needed and --confirm is missing',
  }),
  confirm: Flags.string({
    description: 'confirm by naming the affected object, instead of typing it at the prompt',
    helpValue: 'NAME',
  }),
}

type Values = Record<string, unknown>

/** A command that prints results to stdout and notes for the operator to stderr. */
export abstract class PrintingCommand extends Command {
  /** Parses the command line, and refuses empty and garbled values. */
  protected override async parse<F extends Values, B extends Values, A extends Values>(
    options?: Interfaces.Input<F, B, A>,
  ): Promise<Interfaces.ParserOutput<F, B, A>> {
    // oclif would take an omitted argument from standard input, which may hold a secret or a loop's lines.
    for (const arg of Object.values(this.ctor.args ?? {})) arg.ignoreStdin = true
    const parsed = await super.parse(options)
    refuseEmptyValues(this.ctor, parsed)
    // Node has put this in the place of each byte that it could not decode.
    if (this.argv.some(word => word.includes('\ufffd')))
      throw notTextError('the command line', 'use a locale with UTF-8, such as C.UTF-8')
    return parsed
  }

  /** Passes errors on to `main`, which prints them and sets the exit code. */
  protected override catch(error: Error): Promise<void> {
    return Promise.reject(error)
  }

  /** Prints a result to stdout: `value` as JSON if `isJson`, otherwise `text()`. */
  protected print(isJson: boolean, value: unknown, text: () => string): void {
    const shown = isJson ? renderJson(value) : text()
    if (shown !== '') process.stdout.write(`${printable(shown)}\n`)
  }

  override log(text = ''): void {
    process.stdout.write(`${printable(text)}\n`)
  }

  /** Prints a line to stderr, where it does not disturb scripts that parse the result. */
  protected note(text: string): void {
    process.stderr.write(`${printable(text)}\n`)
  }
}

/** The parsed flags on which the report of a change depends. */
interface RepeatValues extends ClientValues, Partial<ConfirmValues> {
  json?: boolean
  'dry-run'?: boolean
  'if-exists'?: boolean
}

const unchangedNote = 'nothing was changed'

/**
 * A command that calls the API of a daemon. One that can change something reports whether it has: it
 * prints a result with the field `changed`, or it calls `observe` first.
 */
export abstract class ShoalCommand extends PrintingCommand {
  static override baseFlags = { json: jsonFlag, ...serverFlags }

  /**
   * Whether the command works with a daemon of the previous release. Set it only if the command is needed
   * between an installation and the restart, and add it to test/e2e/upgrades/steps.ts.
   */
  protected readonly acceptsOlderDaemon: boolean = false

  #flags: RepeatValues = {}
  /** Tells whether the command has changed anything. Absent unless its result reports that. */
  #hasChanged: (() => Promise<boolean>) | undefined
  #isConfirmed = false
  #hasChangedCluster = false
  /** The objects that the command line and the prompts name. Absent unless a prompt is possible. */
  #shown: ShownObjects | undefined
  /** The JSON result of an observed command, which is printed when the command has ended. */
  #result: object | undefined

  protected override async parse<F extends Values, B extends Values, A extends Values>(
    options?: Interfaces.Input<F, B, A>,
  ): Promise<Interfaces.ParserOutput<F, B, A>> {
    const parsed = await super.parse(options)
    this.#flags = parsed.flags as RepeatValues
    const canAsk = 'confirm' in (this.ctor.flags ?? {})
    // The text of a prompt comes from requests that precede it, so the names are resolved before those.
    if (canAsk && mayPrompt(this.#flags)) await this.#note(this.argv.join(' '))
    return parsed
  }

  /** Adds `changed` to the result. It is true if the reply to any request of the command says so. */
  protected reportChange(): void {
    if (!this.#flags['dry-run']) this.#hasChanged = async () => this.#hasChangedCluster
  }

  /** Adds `changed` to the result of a change of this machine, by comparing `read` now and afterwards. */
  protected async observe(read: () => Promise<unknown>): Promise<void> {
    const before = await read()
    this.#hasChanged = () =>
      read().then(
        after => !isDeepStrictEqual(before, after),
        () => true,
      )
  }

  protected override print(isJson: boolean, value: unknown, text: () => string): void {
    if (this.#hasChanged && isJson) this.#result = value as object
    else super.print(isJson, value, text)
    // A command that observes its changes gives its verdict when it has ended.
    if (this.#hasChanged) return
    if ((value as { changed?: unknown } | null)?.changed === false) this.note(unchangedNote)
  }

  protected override async finally(error: Error | undefined): Promise<void> {
    if (!this.#hasChanged || (error && !this.#result)) return
    const changed = await this.#hasChanged()
    const mark = (one: object) => ({ ...one, changed })
    const result = this.#result
    if (result) super.print(true, Array.isArray(result) ? result.map(mark) : mark(result), () => '')
    if (!changed) this.note(unchangedNote)
  }

  /** Implements `--if-exists`. */
  protected override async catch(error: Error): Promise<void> {
    const flags = this.#flags
    if (!flags['if-exists'] || !meansAbsent(error)) throw error
    // The answer may have come from an outdated state, or may have concerned --peer. This call fails
    // in the latter case, and otherwise brings the state up to date.
    const query = { current: true, usage: false, limit: 1 }
    await this.client(flags).call('volume.list', { query })
    try {
      await this.run()
    } catch (thrown) {
      if (!meansAbsent(thrown)) throw thrown
      this.#hasChanged = undefined
      this.print(flags.json === true, { changed: false }, () => thrown.message)
    }
  }

  protected client(flags: ClientValues): ApiClient {
    const api = this.#connect(flags).boundTo(this.#shown)
    api.onChange = () => {
      this.#hasChangedCluster = true
    }
    api.acceptsRisks = () => this.#isConfirmed
    return this.acceptsOlderDaemon ? api : api.refusingOlderDaemon()
  }

  #connect(flags: ClientValues): ApiClient {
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

  /**
   * Requires the operator to confirm `action` with `name`; see `confirm`. `others` are the names of
   * affected objects that the text omits.
   * @throws ShoalError `conflict` if a name has passed to another object while the prompt was open.
   */
  protected async confirmDestructive(
    action: string,
    name: string,
    flags: ConfirmValues,
    others?: readonly string[],
  ): Promise<void> {
    if (mayPrompt(flags)) await this.#note(`${action} ${name}`, others)
    await confirm(action, name, flags)
    await this.#shown?.verify()
    this.#isConfirmed = true
  }

  async #note(text: string, others?: readonly string[]): Promise<void> {
    this.#shown ??= new ShownObjects(names =>
      this.#connect(this.#flags).call('identity.list', { body: { names } }),
    )
    // Some commands work without a daemon or a cluster. The others report the cause themselves.
    await this.#shown.note(text, others).catch(thrown => {
      if (!(thrown instanceof ShoalError)) throw thrown
    })
  }
}
