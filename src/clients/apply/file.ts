// Parses and formats cluster files (docs/operating/automation.md), which are TOML or JSON. Unknown keys
// are rejected, so that a misspelled setting is never silently ignored.

import { parse, stringify, TomlError } from 'smol-toml'
import { ShoalError, toShoalError } from '../../common/errors.ts'
import { checkParsed } from '../../common/parsed-input.ts'
import { nearest } from '../../common/text/nearest.ts'
import { expected, isTable, type Table } from './fields.ts'
import { isSingle, type Kind } from './kind.ts'
import { kinds } from './kinds/index.ts'

/** The objects of a cluster or of a cluster file: the parsed entries for each kind of object. */
export type Inventory = Map<Kind, Table[]>

/** Returns the name of an object, as in `db0` or `db0/1h`. */
export function nameOf(kind: Kind, entry: Table): string {
  return kind.id.map(key => kind.fields[key]!.format(entry[key], entry)).join('/')
}

/** Names an object in a message, as in `volume db0` or `cluster`. */
export function titleOf(section: string, name: string): string {
  return `${section} ${name}`.trimEnd()
}

/** Returns `thrown` with `place` before its message. */
export function located(place: string, thrown: unknown): ShoalError {
  const { code, message, why, next, data } = toShoalError(thrown)
  return new ShoalError(code, `${place}: ${message}`, { why, next, data })
}

/**
 * Parses a cluster file in TOML or JSON into the objects that it describes.
 * @throws ShoalError `usage`, which names the entry and the key.
 */
export function parseFile(text: string): Inventory {
  // A dump in JSON has the version of the CLI's output.
  const { schema_version: _, ...document } = checkParsed(parseDocument(text), 'the file')
  const sections = kinds.map(kind => kind.section)
  refuseUnknown(document, sections, 'section')
  return new Map(
    kinds.map(kind => {
      const raw = document[kind.section]
      if (raw === undefined) return [kind, []]
      return [kind, isSingle(kind) ? [parseSingle(kind, raw)] : parseSection(kind, raw)]
    }),
  )
}

function parseSingle(kind: Kind, raw: unknown): Table {
  try {
    if (isTable(raw)) return parseEntry(kind, raw)
    throw expected(`one table, which begins with a line [${kind.section}]`)
  } catch (thrown) {
    throw located(kind.section, thrown)
  }
}

function parseDocument(text: string): Table {
  try {
    return text.trimStart().startsWith('{') ? JSON.parse(text) : parse(text)
  } catch (thrown) {
    const where = thrown instanceof TomlError ? ` in line ${thrown.line}` : ''
    const why = (thrown as Error).message.split('\n')[0]!
    throw new ShoalError('usage', `syntax error${where}`, { why, next: 'use TOML or JSON' })
  }
}

function parseSection(kind: Kind, raw: unknown): Table[] {
  const { section } = kind
  if (!Array.isArray(raw) || !raw.every(isTable)) {
    throw new ShoalError('usage', `${section} is not a list of entries`, {
      next: `begin each entry with a line [[${section}]]`,
    })
  }
  const names = new Set<string>()
  return raw.map((one, index) => {
    try {
      const entry = parseEntry(kind, one)
      if (names.has(nameOf(kind, entry))) throw new ShoalError('usage', 'it is listed twice')
      names.add(nameOf(kind, entry))
      return entry
    } catch (thrown) {
      throw located(`${section} ${one[kind.id[0]!] ?? `number ${index + 1}`}`, thrown)
    }
  })
}

function parseEntry({ fields, id }: Kind, raw: Table): Table {
  refuseUnknown(raw, Object.keys(fields), 'key')
  const missing = id.find(key => raw[key] === undefined)
  if (missing) throw new ShoalError('usage', `the key "${missing}" is missing`)
  const entry: Table = {}
  for (const [key, field] of Object.entries(fields)) {
    try {
      if (raw[key] !== undefined) entry[key] = field.parse(raw[key], entry)
    } catch (thrown) {
      throw located(key, thrown)
    }
  }
  return entry
}

function refuseUnknown(table: Table, known: string[], what: string): void {
  const unknown = Object.keys(table).find(key => !known.includes(key))
  if (unknown === undefined) return
  const likely = nearest(unknown, known)
  throw new ShoalError('usage', `unknown ${what} "${unknown}"`, {
    next: likely ? `did you mean "${likely}"?` : `use one of: ${known.join(', ')}`,
  })
}

/** Returns the keys of `entry` as the file writes them, without the write-only ones. */
export function formatEntry({ fields }: Kind, entry: Table): Table {
  const shown = Object.entries(fields).filter(
    ([key, field]) => entry[key] !== undefined && !field.isWriteOnly,
  )
  return Object.fromEntries(shown.map(([key, field]) => [key, field.format(entry[key], entry)]))
}

/** Returns the document that describes `inventory`, in the order of names. */
export function toDocument(inventory: Inventory): Record<string, Table | Table[]> {
  const sections = [...inventory]
    .map(([kind, entries]) => [kind, entries.filter(one => !kind.isProvisional?.(one))] as const)
    .filter(([, entries]) => entries.length > 0)
    .map(([kind, entries]) => {
      const sorted = entries.toSorted((a, b) =>
        nameOf(kind, a).localeCompare(nameOf(kind, b), 'en'),
      )
      const isDumped = ([key]: [string, unknown]) => !kind.fields[key]!.isLocal
      const tables = sorted.map(entry =>
        Object.fromEntries(Object.entries(formatEntry(kind, entry)).filter(isDumped)),
      )
      return [kind.section, isSingle(kind) ? tables[0]! : tables] as const
    })
  return Object.fromEntries(sections)
}

/** Formats a value as TOML on one line. */
export function formatValue(value: unknown): string {
  if (Array.isArray(value)) return `[${value.map(formatValue).join(', ')}]`
  if (!isTable(value)) return stringify({ value }).trim().slice('value = '.length)
  return Object.keys(value).length === 0 ? '{}' : `{ ${formatPairs(value).join(', ')} }`
}

function formatPairs(table: Table): string[] {
  const formatKey = (key: string) => (/^[\w-]+$/.test(key) ? key : formatValue(key))
  return Object.entries(table).map(([key, value]) => `${formatKey(key)} = ${formatValue(value)}`)
}

/** Formats a document as TOML, with one paragraph for each object. */
export function formatToml(document: Record<string, Table | Table[]>): string {
  const paragraphs = Object.entries(document).flatMap(([section, entries]) =>
    [entries]
      .flat()
      .map(entry =>
        [Array.isArray(entries) ? `[[${section}]]` : `[${section}]`, ...formatPairs(entry)].join(
          '\n',
        ),
      ),
  )
  return paragraphs.join('\n\n')
}
