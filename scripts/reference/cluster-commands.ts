// Lists the commands of the cluster state for the documentation site, from their table in the Rust source.
// The repository has no copy of that list, because its readers have the table itself.

import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { packageRoot } from '../../src/common/version.ts'
import { table } from './table.ts'

/** The source file with the table, relative to the repository. `command_table.rs` defines its syntax. */
export const commandTablePath = 'native/crates/state/src/command.rs'

/** Matches a command: its comments and attributes, its tag, its variant and its fields. */
const commandPattern =
  /((?:^ {4}(?:\/\/\/|#\[).*\n)+) {4}(\d+)(?: since \d+)? => (\w+) \{([\s\S]*?)\} =>/gm

/** Matches a field: its attributes, its name and its type. */
const fieldPattern = /((?:^ {8}#\[.*\n)*) {8}(\w+)(?: since \d+)?: (.+),$/gm

/** Returns the JSON name that `attributes` give to their command or field, if any. */
function renamed(attributes: string): string | undefined {
  return /#\[serde\(rename = "(\w+)"\)\]/.exec(attributes)?.[1]
}

function rowOf([, preamble, tag, variant, body]: RegExpExecArray): string[] {
  const name = renamed(preamble!) ?? variant!.replace(/\B[A-Z]/g, '_$&').toLowerCase()
  const fields = [...body!.matchAll(fieldPattern)].map(
    ([, attributes, field, type]) =>
      `${renamed(attributes!) ?? field}${type!.startsWith('Option') ? '?' : ''}`,
  )
  const description = [...preamble!.matchAll(/\/\/\/(.*)/g)].map(([, line]) => line).join('')
  return [tag!, `\`${name} {${fields.join(', ')}}\``, description.trim()]
}

/**
 * Returns the page in Markdown. Its links are relative to the folder of the formats.
 * @throws Error if a command is written in a form that this module cannot read.
 */
export function commandsPage(): string {
  const source = readFileSync(join(packageRoot, commandTablePath), 'utf8')
  const [commands] = /^commands! \{.*?^\}/ms.exec(source)!
  const rows = [...commands.matchAll(commandPattern)].map(rowOf)
  if (rows.length !== commands.match(/^ {4}\d+ /gm)?.length)
    throw new Error(
      `${commandTablePath} has a command in a new form: update ${import.meta.filename}`,
    )
  const sections = [
    '# Cluster commands',
    `This list is generated from the table in \`${commandTablePath}\`.`,
    'Fields are listed in the order of their binary encoding, and `?` marks an optional one. [Cluster state](meta.md) describes the encoding, and rule numbers refer to [the protocol](../protocol.md).',
    table(['tag', 'command', 'description'], rows),
  ]
  return `${sections.join('\n\n')}\n`
}
