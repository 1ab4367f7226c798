// Loads and validates the configuration of a peer when the daemon starts. In rising order of
// precedence, the sources are the defaults, shoal.toml, the environment and command-line flags.
// Unknown keys are rejected, so that a misspelled setting is never silently ignored.

import { parse, TomlError } from 'smol-toml'
import { type ConfigKey, type ConfigKeyName, configKeys } from './config-keys.ts'
import { parseDuration } from './duration.ts'
import { ShoalError } from './errors.ts'
import { isWildcard, parseHostPort } from './host-port.ts'
import { loadTextFile, readTextFile } from './os/bounded-input.ts'
import { defaultDir, peerPaths, systemConfig } from './paths.ts'
import { type Grant, parseGrant } from './sign-in.ts'
import { nearest } from './text/nearest.ts'
import { parseSize } from './units.ts'

type Value<K extends ConfigKeyName> = (typeof configKeys)[K] extends { kind: infer Kind }
  ? Kind extends 'text' | 'address' | 'url' | 'proxy'
    ? (typeof configKeys)[K]['default'] extends string
      ? string
      : string | null
    : Kind extends 'size' | 'duration' | 'count'
      ? (typeof configKeys)[K]['default'] extends null
        ? number | null
        : number
      : Kind extends 'flag'
        ? boolean
        : Kind extends 'addresses'
          ? readonly string[]
          : Kind extends 'grants'
            ? ReadonlyMap<string, Grant> | null
            : (typeof configKeys)[K] extends { choices: readonly (infer Choice)[] }
              ? Choice
              : never
  : never

/** A validated configuration. Sizes are in bytes and durations in milliseconds. */
export type Config = { readonly [K in ConfigKeyName]: Value<K> }
/** Unvalidated values from command-line flags. Undefined values are ignored. */
export type ConfigOverrides = { [K in ConfigKeyName]?: unknown }

const names = Object.keys(configKeys) as ConfigKeyName[]
const defaultsOrigin = 'the defaults'

/**
 * Returns the files that the daemon of the peer directory `dir` reads. `given` is the path from
 * `--config`. Other peers on the machine, such as those of a demo, ignore the system's settings.
 */
export function configFiles(dir: string, given: string | null): ConfigSources {
  if (given !== null) return { file: given, isFileRequired: true }
  const systemFile = dir === defaultDir ? systemConfig : undefined
  return { file: peerPaths(dir).config, systemFile }
}

/** The inputs of `loadConfig`. */
export interface ConfigSources {
  /** Path of shoal.toml. */
  file?: string
  /** Path of a second file, which overrides `file` and may be missing. */
  systemFile?: string | undefined
  /** The operator named the file explicitly, so a missing file is an error. */
  isFileRequired?: boolean
  /** Defaults that depend on the host. They replace those of `configKeys`. */
  defaults?: ConfigOverrides
  env?: NodeJS.ProcessEnv
  flags?: ConfigOverrides
  /** Returns the text of a file, in place of a synchronous read. */
  readFile?: (path: string) => string
}

/**
 * Merges the sources into a frozen configuration.
 * @throws ShoalError `config_invalid` for an unreadable file, an unknown key or an invalid value.
 */
export function loadConfig(sources: ConfigSources): Config {
  const values: Record<string, unknown> = {}
  for (const name of names) values[name] = readDefault(name)
  for (const [origin, layer] of readLayers(sources)) {
    for (const [name, raw] of Object.entries(layer)) {
      if (raw === undefined) continue
      if (!Object.hasOwn(configKeys, name)) throw unknownKey(origin, name)
      values[name] = readValue(origin, name as ConfigKeyName, raw)
    }
  }
  return Object.freeze(values) as Config
}

/** Returns the sources with their files read, so that a running daemon can load them without blocking. */
export async function withFilesRead(sources: ConfigSources): Promise<ConfigSources> {
  const results = new Map<string, string | Error>()
  for (const path of [sources.file, sources.systemFile])
    if (path !== undefined)
      results.set(path, await loadTextFile(path, 'small').catch(error => error))
  const readFile = (path: string) => {
    const result = results.get(path)
    if (typeof result !== 'string') throw result
    return result
  }
  return { ...sources, readFile }
}

/** A setting in the form that it has in the file. `source` is `default`, a path or a description. */
export interface Setting {
  name: string
  value: string | number | boolean | string[] | Record<string, string> | null
  source: string
}

/** Returns every setting with its source, without validating it. Throws like `loadConfig`. */
export function readSettings(sources: ConfigSources): Setting[] {
  const layers = readLayers(sources)
  return names.map(name => {
    const [origin = defaultsOrigin, layer] =
      layers.findLast(one => one[1][name] !== undefined) ?? []
    const value = (layer?.[name] ?? configKeys[name].default) as Setting['value']
    return { name, value, source: origin === defaultsOrigin ? 'default' : origin }
  })
}

/** Returns the values of each source, in rising order of precedence. */
function readLayers(sources: ConfigSources): [origin: string, Record<string, unknown>][] {
  return [
    [defaultsOrigin, sources.defaults ?? {}],
    [
      sources.file ?? 'shoal.toml',
      readFileLayer(sources, sources.file, sources.isFileRequired ?? false),
    ],
    [sources.systemFile ?? 'shoal.toml', readFileLayer(sources, sources.systemFile, false)],
    ['the environment', readEnvLayer(sources.env ?? {})],
    ['the command line', sources.flags ?? {}],
  ]
}

/** Returns the environment variable for a key: `SHOAL_DATA_MEMORY` for `data.memory`. */
export function envName(name: string): string {
  return `SHOAL_${name.replace(/\./g, '_').toUpperCase()}`
}

function readDefault(name: ConfigKeyName): unknown {
  const key: ConfigKey = configKeys[name]
  return key.default === null ? null : readValue(defaultsOrigin, name, key.default)
}

function readEnvLayer(env: NodeJS.ProcessEnv): Record<string, unknown> {
  const layer: Record<string, unknown> = {}
  for (const name of names) {
    const text = env[envName(name)]
    if (text !== undefined) layer[name] = parseEnvValue(configKeys[name], text)
  }
  return layer
}

function parseEnvValue(key: ConfigKey, text: string): unknown {
  if (key.kind === 'addresses') return text.split(',').filter(part => part !== '')
  if (key.kind === 'grants') return parseJson(text)
  if (key.kind === 'count' && /^\d+$/.test(text)) return Number(text)
  if (key.kind === 'flag' && /^(true|false)$/.test(text)) return text === 'true'
  return text
}

/** Parses JSON. Other text is returned unchanged, and then fails the validation. */
function parseJson(text: string): unknown {
  try {
    return JSON.parse(text)
  } catch {
    return text
  }
}

function readFileLayer(
  { readFile }: ConfigSources,
  path: string | undefined,
  isRequired: boolean,
): Record<string, unknown> {
  if (path === undefined) return {}
  let document: Record<string, unknown>
  try {
    document = parse(readFile?.(path) ?? readTextFile(path, 'small'))
  } catch (thrown) {
    if (isMissing(thrown) && !isRequired) return {}
    const where = thrown instanceof TomlError ? `${path}:${thrown.line}:${thrown.column}` : path
    const why = thrown instanceof Error ? thrown.message.split('\n')[0]! : String(thrown)
    throw new ShoalError('config_invalid', `cannot read ${where}`, { why })
  }
  return flatten(path, document)
}

function isMissing(thrown: unknown): boolean {
  return (thrown as NodeJS.ErrnoException).code === 'ENOENT'
}

function flatten(path: string, document: Record<string, unknown>): Record<string, unknown> {
  const layer: Record<string, unknown> = {}
  for (const [section, content] of Object.entries(document)) {
    const isTable = typeof content === 'object' && content !== null && !Array.isArray(content)
    if (!isTable) throw unknownKey(path, section)
    for (const [key, value] of Object.entries(content)) layer[`${section}.${key}`] = value
  }
  return layer
}

function unknownKey(origin: string, name: string): ShoalError {
  const likely = suggestKey(name)
  const [section] = name.split('.')
  const others = inSection(name).map(withoutSection).join(', ')
  const hint = others === '' ? 'see shoal.toml(5) for all settings' : `[${section}] has: ${others}`
  return new ShoalError('config_invalid', `${origin}: unknown setting "${name}"`, {
    next: likely ? `did you mean "${likely}"?` : hint,
  })
}

/**
 * Suggests a key for a misspelled one. It compares names without their section, because the shared
 * prefix would make all keys of a section look similar.
 */
function suggestKey(name: string): ConfigKeyName | undefined {
  const word = withoutSection(name)
  const groups = [inSection(name), names]
  const parts = groups.map(group => group.find(one => withoutSection(one).includes(word)))
  const similar = groups.map(group => {
    const found = nearest(word, group.map(withoutSection))
    return group.find(one => withoutSection(one) === found)
  })
  return [...parts, ...similar].find(one => one !== undefined)
}

const withoutSection = (name: string) => name.slice(name.indexOf('.') + 1)

function inSection(name: string): ConfigKeyName[] {
  return names.filter(one => one.startsWith(`${name.split('.')[0]}.`))
}

function readValue(origin: string, name: ConfigKeyName, raw: unknown): unknown {
  const key: ConfigKey = configKeys[name]
  const fail = (why: string) =>
    new ShoalError('config_invalid', `${origin}: invalid value for "${name}"`, {
      why,
      next: key.doc,
    })
  switch (key.kind) {
    case 'text':
      if (typeof raw !== 'string') throw fail('expected a quoted string')
      return raw
    case 'address':
      if (typeof raw !== 'string' || !parseHostPort(raw))
        throw fail('expected HOST:PORT, such as 0.0.0.0:7440, [::]:7440 or p1.example.org:7440')
      return raw
    case 'addresses':
      if (!Array.isArray(raw) || !raw.every(isDialAddress))
        throw fail(
          'expected a list of HOST:PORT that other hosts can connect to, such as ["10.0.0.1:7440"]',
        )
      return Object.freeze([...raw])
    case 'url':
      if (typeof raw !== 'string' || !/^https:\/\/[^@?#]+$/.test(raw) || !URL.canParse(raw))
        throw fail('expected an https URL, such as "https://login.example.org/realms/staff"')
      return raw
    case 'proxy':
      // Every viewer can read the settings, so a password belongs into the environment.
      if (typeof raw !== 'string' || !/^https?:\/\/[^@?#]+$/.test(raw) || !URL.canParse(raw))
        throw fail('expected a URL without a password, such as "http://proxy.example.org:3128"')
      return raw
    case 'grants':
      return readGrants(raw, fail)
    case 'flag':
      if (typeof raw !== 'boolean') throw fail('expected true or false')
      return raw
    case 'choice':
      if (typeof raw !== 'string' || !key.choices.includes(raw))
        throw fail(`expected one of ${key.choices.join(', ')}`)
      return raw
    case 'count':
      return checkRange(raw, raw, key, Number, fail)
    case 'size':
      return checkRange(raw, parseQuantity(raw, parseSize, fail), key, parseSize, fail)
    case 'duration':
      return checkRange(raw, parseQuantity(raw, parseDuration, fail), key, parseDuration, fail)
  }
}

function isDialAddress(raw: unknown): boolean {
  const found = typeof raw === 'string' ? parseHostPort(raw) : undefined
  return found !== undefined && found.port > 0 && !isWildcard(String(raw))
}

type Fail = (why: string) => ShoalError

function readGrants(raw: unknown, fail: Fail): Map<string, Grant> {
  if (typeof raw !== 'object' || raw === null || Array.isArray(raw))
    throw fail('expected a table, such as { storage-admins = "admin" }')
  const grants = new Map<string, Grant>()
  for (const [group, text] of Object.entries(raw)) {
    const grant = typeof text === 'string' ? parseGrant(text) : null
    if (!grant) throw fail(`the group ${group} needs a role, such as "admin" or "operator:PROJECT"`)
    grants.set(group, grant)
  }
  return grants
}

function parseQuantity(raw: unknown, parseText: (text: string) => number, fail: Fail): number {
  if (typeof raw !== 'string') throw fail('expected a string with a unit')
  try {
    return parseText(raw)
  } catch (thrown) {
    throw fail(thrown instanceof ShoalError ? `${thrown.message}; ${thrown.next}` : String(thrown))
  }
}

/** `parse` converts the limits, which the message shows as a user would write them. */
function checkRange<Limit>(
  raw: unknown,
  value: unknown,
  { min, max }: { min: Limit; max: Limit },
  parse: (limit: Limit) => number,
  fail: Fail,
): number {
  if (typeof value !== 'number' || !Number.isSafeInteger(value)) throw fail('expected an integer')
  if (value < parse(min) || value > parse(max))
    throw fail(`${String(raw)} is not between ${min} and ${max}`)
  return value
}
