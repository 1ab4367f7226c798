// The entry point of the CLI, called by bin/run.js. It loads the commands, rejects unknown ones
// with a suggestion, runs the selected command and turns its errors into an exit code.
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { Config, type Interfaces, run, settings } from '@oclif/core'
import { ShoalError } from '../common/errors.ts'
import { exitCode } from '../common/exit-code.ts'
import { reportError, wantsJson } from './errors/report.ts'
import { suggestForUnknownCommand } from './errors/unknown-command.ts'
import { loadCheckout } from './manifest-cache.ts'

/**
 * Runs the command in `process.argv` and sets `process.exitCode`. `root` is the package directory;
 * `isSource` is true in a checkout and false in a built package.
 */
export async function main(root: string, isSource: boolean): Promise<void> {
  const argv = rewriteHelpCommand(process.argv.slice(2))
  process.once('SIGINT', exitUnlessHandled)
  try {
    const config = await loadCommands(root, isSource)
    if (argv[0] === '__complete') return await printCompletions(config, argv.slice(1))
    rejectUnknownCommand(config, argv)
    await run(argv, config)
  } catch (thrown) {
    process.exitCode = reportError(thrown, wantsJson(argv), argv.slice(0, 2).join(' '))
  }
}

/** Prints one candidate per line, with its description after a tab. */
async function printCompletions(config: Config, words: string[]): Promise<void> {
  const { complete } = await import('./completion.ts')
  const lines = (await complete(config, words)).map(
    parts => `${parts.filter(Boolean).join('\t')}\n`,
  )
  process.stdout.write(lines.join(''))
}

/** Exits on Ctrl-C unless another handler exists; the daemon installs one to shut down cleanly. */
function exitUnlessHandled(): void {
  if (process.listenerCount('SIGINT') === 0) process.exit(exitCode.interrupted)
}

/** Rewrites `shoal help volume create` to `shoal volume create --help`. */
function rewriteHelpCommand(argv: string[]): string[] {
  return argv[0] === 'help' ? [...argv.slice(1), '--help'] : argv
}

/** Loads the oclif configuration with all commands. The arguments are those of `main`. */
export async function loadCommands(root: string, isSource: boolean): Promise<Config> {
  // Node strips types natively, so oclif need not search for a transpiler.
  settings.enableAutoTranspile = false
  const pjson = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8')) as Interfaces.PJSON
  if (isSource) return loadCheckout(root, pjson)
  pjson.oclif.commands = { strategy: 'pattern', target: './commands' }
  return Config.load({ root: join(root, 'dist'), pjson })
}

function rejectUnknownCommand(config: Config, argv: string[]): void {
  const words = argv.slice(0, argv.findIndex(word => word.startsWith('-')) >>> 0)
  if (words.length === 0) rejectLeadingFlag(argv)
  const ids = config.commandIDs
  const lastCommandWord = words.findIndex((_, index) =>
    ids.includes(words.slice(0, index + 1).join(':')),
  )
  if (lastCommandWord >= 0) rejectExtraArgument(config, words, lastCommandWord + 1)
  if (words.length === 0 || lastCommandWord >= 0) return
  const isTopic = (length: number) =>
    config.topics.some(one => one.name === words.slice(0, length).join(':'))
  if (isTopic(words.length)) return
  const depth = words.findIndex((_, index) => !isTopic(index + 1))
  const typed = words.slice(0, depth + 1).join(' ')
  const visible = config.commands.filter(one => !one.hidden).map(one => one.id.replace(/:/g, ' '))
  throw new ShoalError('usage', `unknown command "${typed}"`, {
    next:
      depth > 1
        ? `shoal ${words.slice(0, depth).join(' ')} --help lists its commands`
        : suggestForUnknownCommand(words, visible),
  })
}

const standaloneFlags = ['--help', '-h', '--version', '-v']

function rejectLeadingFlag([flag]: string[]): void {
  if (flag === undefined || standaloneFlags.includes(flag)) return
  throw new ShoalError('usage', `${flag} must follow the command`, {
    next: `put flags after the command, as in: shoal status ${flag.replace(/=.*/, '')}`,
  })
}

/** Rejects an argument to a command that takes none; oclif would report an unknown command. */
function rejectExtraArgument(config: Config, words: string[], length: number): void {
  const command = config.findCommand(words.slice(0, length).join(':'))
  const extra = words[length]
  if (!command || extra === undefined || Object.keys(command.args ?? {}).length > 0) return
  throw new ShoalError('usage', `unexpected argument: ${extra}`, {
    why: `shoal ${words.slice(0, length).join(' ')} takes no arguments`,
    next: 'add --help for usage',
  })
}
