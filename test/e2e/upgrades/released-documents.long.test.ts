// Checks that this version accepts what the guide and the man pages of release 3.0 show: their commands,
// flags, settings, cluster files and routes. It starts no peer.
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { type Command, Parser } from '@oclif/core'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { eventStreamPath } from '../../../src/api/endpoints.ts'
import { endpoints } from '../../../src/api/generated/endpoints.ts'
import type { OpenApiDocument } from '../../../src/api/openapi/document.ts'
import { loadCommands } from '../../../src/cli/main.ts'
import { parseFile } from '../../../src/clients/apply/file.ts'
import { kinds } from '../../../src/clients/apply/kinds/index.ts'
import { packageRoot } from '../../../src/common/version.ts'
import {
  blocksOf,
  type Example,
  examplesOf,
  mentionsOf,
  readPages,
} from '../../helpers/released-documents.ts'

const test = suite('the documents of release 3.0')
const release = '25e932b4f'
const pages = readPages(release, 'README.md', 'docs/operating', 'man')
const { commands } = await loadCommands(packageRoot, 'source')

const pageAt = (path: string) => pages.find(page => page.path === path)!
const describe = ({ path, words }: Example) => `${path}: shoal ${words.join(' ')}`

function commandOf({ words }: Example): Command.Loadable | undefined {
  const matching = commands.filter(({ id }) => `${words.join(':')}:`.startsWith(`${id}:`))
  return matching.toSorted((one, other) => one.id.length - other.id.length).at(-1)
}

/** Returns every way to write a flag of `command`. */
function spellingsOf(command: Command.Loadable): string[] {
  return Object.values(command.flags).flatMap(flag => {
    const negations = flag.type === 'boolean' && flag.allowNo ? [`no-${flag.name}`] : []
    const names = [flag.name, ...(flag.aliases ?? []), ...negations]
    const letters = [flag.char ?? [], flag.charAliases ?? []].flat()
    return [...names.map(name => `--${name}`), ...letters.map(letter => `-${letter}`)]
  })
}

/** Returns why the parser of the command line rejects `example`, or undefined if it accepts it. */
async function rejectionOf(example: Example): Promise<string | undefined> {
  const command = commandOf(example)
  if (!command) return 'unknown command'
  const { args, baseFlags, flags, strict } = await command.load()
  const words = example.words.slice(command.id.split(':').length)
  return Parser.parse(words, { args, flags: { ...baseFlags, ...flags }, strict }).then(
    () => undefined,
    (error: Error) => error.message,
  )
}

test('the command line accepts every example', async () => {
  const examples = pages.flatMap(examplesOf)
  const rejected: string[] = []
  for (const example of examples) {
    const why = await rejectionOf(example)
    if (why) rejected.push(`${describe(example)}: ${why}`)
  }
  assert.ok(examples.length > 800, `only ${examples.length} examples were found`)
  assert.equal(rejected, [])
})

test('every command and flag that is named still exists', () => {
  const isTopic = ({ words }: Example) =>
    commands.some(({ id }) => id.startsWith(`${words.join(':')}:`))
  const unknown = pages.flatMap(mentionsOf).flatMap(mention => {
    const command = commandOf(mention)
    if (!command) return isTopic(mention) ? [] : [describe(mention)]
    const known = [...spellingsOf(command), '--help']
    const flags = mention.words.flatMap(word => /^(--[a-z][\w-]*|-\w$)/.exec(word)?.[0] ?? [])
    return flags.filter(flag => !known.includes(flag)).map(flag => `${describe(mention)}: ${flag}`)
  })
  assert.equal(unknown, [])
})

test('every key of shoal.toml still exists', () => {
  const keysOf = (text: string) => text.replaceAll('\\-', '-').match(/(?<=^\.It Cm ").+(?=")/gm)!
  const current = keysOf(readFileSync(join(packageRoot, 'man/shoal.toml.5'), 'utf8'))
  const released = keysOf(pageAt('man/shoal.toml.5').text)
  assert.equal(
    released.filter(key => !current.includes(key)),
    [],
  )
})

test('the cluster file of the guide is valid', () => {
  const [file] = blocksOf(pageAt('docs/operating/automation.md'), 'toml')
  assert.not.throws(() => parseFile(file!))
})

test('every section and key of a cluster file still exists', () => {
  const [table] = /^\| section \|.*?\n\n/ms.exec(pageAt('docs/operating/automation.md').text)!
  const [_header, _rule, ...rows] = table.trim().split('\n')
  const unknown = rows.flatMap(row => {
    // Parentheses hold values and links.
    const [name, ...keys] = row.replace(/\(.*?\)/g, '').match(/(?<=`)\w+(?=`)/g)!
    const fields = kinds.find(kind => kind.section === name)?.fields ?? {}
    return keys.filter(key => !(key in fields)).map(key => `${name}.${key}`)
  })
  assert.equal(unknown, [])
})

test('every route of the API still exists', () => {
  const [document] = readPages(release, 'docs/openapi.json')
  const { paths } = JSON.parse(document!.text) as OpenApiDocument
  const released = Object.entries(paths).flatMap(([path, methods]) =>
    Object.keys(methods).map(method => `${method.toUpperCase()} ${path}`),
  )
  const routes = [...Object.values(endpoints), `GET ${eventStreamPath}`]
  const current = routes.map(route => route.replace(/:(\w+)/g, '{$1}'))
  assert.equal(
    released.filter(route => !current.includes(route)),
    [],
  )
})

test.run()
