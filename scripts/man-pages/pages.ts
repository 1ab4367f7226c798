// Generates all manual pages: one per command, and those of sections 5, 7 and 8.
// scripts/man.ts writes them, and test/tidy.test.ts checks that the committed pages are current.
import type { Command } from '@oclif/core'
import { loadCommands } from '../../src/cli/main.ts'
import { type ConfigKey, configKeys } from '../../src/common/config-keys.ts'
import { exitCodeMeanings } from '../../src/common/exit-code.ts'
import {
  commandPage,
  commonFlags,
  environment,
  flagItem,
  nameLine,
  pageName,
} from './command-page.ts'
import { conceptsPage } from './concepts.ts'
import { fenceAgentPage } from './fence-agent.ts'
import { argument, display, list, renderPage, section, sentences } from './mdoc.ts'

/** Returns the mdoc source of every page of the checkout at `root`, by file name. */
export async function manPages(root: string): Promise<Map<string, string>> {
  const config = await loadCommands(root, 'source')
  const visible = config.commands.filter(command => !command.hidden)
  const pages = new Map<string, string>()
  pages.set('shoal.1', overview(visible, config.version))
  pages.set('shoal.toml.5', settings(config.version))
  pages.set('shoal-concepts.7', conceptsPage(config.version))
  pages.set('fence_shoal.8', fenceAgentPage(config.version))
  for (const command of visible)
    pages.set(`${pageName(command.id)}.1`, commandPage(command, visible, config.version))
  return pages
}

function overview(commands: Command.Loadable[], version: string): string {
  const items = commands.map(command => ({
    tag: `Xr ${pageName(command.id)} 1`,
    text: sentences(`${command.summary}.`),
  }))
  const codes = Object.entries(exitCodeMeanings).map(([code, meaning]) => ({
    tag: code,
    text: sentences(meaning),
  }))
  const flags = Object.entries(commonFlags).map(
    ([name, flag]) => ({ ...flag, name }) as Command.Flag.Cached,
  )
  return renderPage({
    title: 'shoal',
    section: 1,
    version,
    body: [
      ...section('NAME', [
        '.Nm shoal',
        `.Nd ${nameLine('Replicated block storage from the disks of ordinary Linux servers')}`,
      ]),
      ...section('SYNOPSIS', ['.Nm shoal', '.Ar command', '.Op Ar argument ...']),
      ...section('DESCRIPTION', [
        ...sentences(
          'Shoal turns the disks of ordinary Linux servers into one pool of replicated block ' +
            'storage. The same program runs on every peer. A volume appears as a local block device, ' +
            '/dev/shoal/NAME, on the peer that attaches it, and can also be exported over NBD.',
        ),
        '.Pp',
        ...sentences(
          'Results are written to standard output, and all other messages to standard error. Every ' +
            'command accepts --json. The commands are:',
        ),
        ...list(items),
      ]),
      ...section('COMMON FLAGS', [
        ...sentences(
          'These flags mean the same in all commands that accept them. The page of each command ' +
            'names those that it accepts. Flags follow the name of the command.',
        ),
        ...list(flags.map(flagItem)),
      ]),
      ...section('ENVIRONMENT', environment(flags)),
      ...section('EXIT STATUS', list(codes)),
      ...section('EXAMPLES', display(['shoal demo up', 'shoal status'])),
      ...section('SEE ALSO', ['.Xr shoal.toml 5 ,', '.Xr shoal\\-concepts 7']),
    ],
  })
}

function settings(version: string): string {
  const items = Object.entries(configKeys).map(([name, key]) => ({
    tag: `Cm ${argument(name)}`,
    text: [...sentences(key.doc), ...sentences(describeValues(key))],
  }))
  return renderPage({
    title: 'shoal.toml',
    section: 5,
    version,
    body: [
      ...section('NAME', [
        '.Nm shoal.toml',
        `.Nd ${nameLine('Configuration file of a Shoal peer')}`,
      ]),
      ...section('DESCRIPTION', [
        ...sentences(
          'The daemon reads /etc/shoal/shoal.toml once, at start-up, and shoal config show prints ' +
            'the result. It also reads shoal.toml in the peer directory, which has the lower ' +
            'precedence, and is the only file of a peer whose directory is not /var/lib/shoal. A key listed ' +
            'here as a.b is written as key b in table [a]. Unknown keys are rejected.',
        ),
        '.Pp',
        ...sentences(
          'The environment variable SHOAL_A_B overrides the key a.b in the file. A command-line ' +
            'flag overrides both.',
        ),
        ...list(items),
      ]),
      ...section(
        'EXAMPLES',
        display(['[peer]', 'name = "p1"', 'rack = "r1"', '[data]', 'memory = "2GiB"']),
      ),
      ...section('SEE ALSO', ['.Xr shoal\\-daemon\\-run 1']),
    ],
  })
}

/** Returns the sentences that give the allowed values of a key, and its default. */
export function describeValues(key: ConfigKey): string {
  const shown = key.default === null || key.default === '' ? undefined : String(key.default)
  const isRange = key.kind === 'size' || key.kind === 'duration' || key.kind === 'count'
  const range = isRange ? `Range: ${key.min} to ${key.max}.` : ''
  const choice = key.kind === 'choice' ? `One of ${key.choices.join(', ')}.` : ''
  return [choice, range, shown ? `Default: ${shown}.` : ''].filter(text => text !== '').join(' ')
}
