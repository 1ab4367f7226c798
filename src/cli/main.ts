// The entry point of the CLI, called by bin/run.cjs. It loads the commands, rejects unknown ones
// with a suggestion, runs the selected command and turns its errors into an exit code.

import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { Config, type Interfaces, run, settings } from '@oclif/core'
import { ShoalError } from '../common/errors.ts'
import { exitCode } from '../common/exit-code.ts'
import { reportError, wantsJson } from './errors/report.ts'
import { suggestForUnknownCommand } from './errors/unknown-command.ts'
import { outliveOutput } from './output-errors.ts'

/** Where the commands are: in `src/`, compiled into `dist/`, or in `dist/bundle/`. */
export type Layout = 'source' | 'compiled' | 'bundle'

const bundleDir = 'dist/bundle'
const helpFlags = ['--help', '-h']

/** Runs the command in `process.argv` and sets `process.exitCode`. `root` is the package directory. */
export async function main(root: string, layout: Layout): Promise<void> {
  const argv = rewriteHelpCommand(process.argv.slice(2))
  process.once('SIGINT', exitUnlessHandled)
  outliveOutput()
  try {
    const named = layout === 'bundle' ? await loadNamedCommand(root, argv) : undefined
    const config = named ?? (await loadCommands(root, layout))
    if (argv[0] === '__complete') return await printCompletions(config, argv.slice(1))
    if (argv.every(word => helpFlags.includes(word))) return await printRootHelp(config)
    rejectUnknownCommand(config, argv)
    await run(argv, config)
  } catch (thrown) {
    process.exitCode = reportError(thrown, wantsJson(argv), argv.slice(0, 2).join(' '))
  }
}

async function printRootHelp(config: Config): Promise<void> {
  const { renderRootHelp } = await import('./root-help.ts')
  process.stdout.write(`${renderRootHelp(config)}\n`)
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
export async function loadCommands(root: string, layout: Layout): Promise<Config> {
  const pjson = prepareOclif(root)
  if (layout === 'source') return (await import('./manifest-cache.ts')).loadCheckout(root, pjson)
  pjson.oclif.commands = { strategy: 'pattern', target: './commands' }
  return Config.load({ root: join(root, layout === 'bundle' ? bundleDir : 'dist'), pjson })
}

/**
 * Loads only the bundled command that `argv` names, which saves oclif from indexing all others.
 * Returns undefined if `argv` names none, or asks for help, which lists related commands.
 */
async function loadNamedCommand(root: string, argv: string[]): Promise<Config | undefined> {
  if (argv.some(word => helpFlags.includes(word))) return undefined
  const dir = join(root, bundleDir)
  let path = './commands'
  for (const word of argv) {
    if (!/^[a-z][a-z-]*$/.test(word)) break
    path += `/${word}`
    if (!existsSync(join(dir, `${path}.cjs`))) continue
    const pjson = prepareOclif(root)
    pjson.oclif.commands = { strategy: 'explicit', target: `${path}.cjs`, identifier: 'commands' }
    return Config.load({ root: dir, pjson, ignoreManifest: true })
  }
  return undefined
}

/** Configures oclif, and returns the contents of package.json. */
function prepareOclif(root: string): Interfaces.PJSON {
  // Node strips types natively, so oclif need not search for a transpiler.
  settings.enableAutoTranspile = false
  // Without SHELL, oclif fails for a user that is not in /etc/passwd, as in a container
  // (test/upstream-faults/oclif-unknown-user.sh).
  process.env.SHELL ??= '/bin/sh'
  return JSON.parse(readFileSync(join(root, 'package.json'), 'utf8'))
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

const standaloneFlags = [...helpFlags, '--version', '-v']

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
