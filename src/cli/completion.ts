// Computes the completions of a command line for all shells. The scripts in packaging/completion call
// `shoal __complete WORD...`, whose last word is the one being typed, and offer the lines it prints.
import type { Command, Config } from '@oclif/core'
import { ApiClient } from '../api/client.ts'
import { resolveServer } from './server-address.ts'

/** A word to offer, and its description if it has one. */
export type Candidate = [word: string, description?: string | undefined]

/** Lists the names of existing objects. `current` is the word that is being typed. */
type Lister = (api: ApiClient, current: string) => Promise<string[]>

const timeoutMs = 2_000
const names = (list: { name: string }[]) => list.map(one => one.name)
const peers: Lister = api => api.call('peer.list').then(names)
const policies: Lister = api => api.call('policy.list').then(names)
const snapshots: Lister = api => api.call('snapshot.list', { query: { usage: false } }).then(names)
const volumes: Lister = api => api.call('volume.list', { query: { usage: false } }).then(names)
const targets: Lister = api => api.call('backup_target.list').then(names)
const projects: Lister = api => api.call('project.list').then(names)

/** Offers the targets, then the volumes of one, and then their backups. Only the last two read the bucket. */
const backups: Lister = async (api, current) => {
  const [name = '', rest] = current.split('/')
  if (rest === undefined) return targets(api, current)
  const volume = rest.includes('@') ? rest.split('@')[0] : undefined
  const query = { kept: true, ...(volume && { volume }) }
  const all = await api.call('backup.list', { params: { name }, query })
  return volume ? names(all) : [...new Set(all.map(one => `${name}/${one.volume}`))]
}

/**
 * The functions that list the values for the shell completion of an argument, each with a pattern
 * that is matched against the argument's description.
 */
const argumentListers: [RegExp, Lister][] = [
  [/^(current )?volume name|^name of the clone/, volumes],
  [/^TARGET\b/, backups],
  [/^name of the target/, targets],
  [/^service name/, api => api.call('service.list').then(names)],
  [/^share name/, api => api.call('share.list').then(all => all.map(one => one.volume))],
  [/^mirror name/, api => api.call('mirror.list').then(names)],
  [/^project name/, projects],
  [
    /own schedule/,
    api =>
      api
        .call('named_schedule.list', { query: { all: true } })
        .then(all => names(all.filter(one => one.kind !== 'mirror'))),
  ],
  [/^(comma-separated )?peer name/, peers],
  [/^policy name/, policies],
  [/^VOLUME@NAME|snapshot.*, as VOLUME@NAME/, snapshots],
  [/^disk ID/, async api => (await api.call('disk.list')).map(disk => String(disk.id))],
  [/^token name/, api => api.call('token.list').then(names)],
]
const flagListers: Record<string, Lister> = { peer: peers, policy: policies, project: projects }
/** The same for the flags whose values have these placeholders in the help. */
const valueListers: Record<string, Lister> = { TARGET: targets, PEER: peers }

/** Returns the candidates for the last of `words`. If there are none, the shell offers files. */
export async function complete(config: Config, words: readonly string[]): Promise<Candidate[]> {
  const typed = words.slice(0, -1)
  const current = words.at(-1) ?? ''
  const commands = config.commands.filter(command => !command.hidden)
  const command = commands.find(({ id }) => id.split(':').every((part, at) => part === typed[at]))
  const all = command
    ? await operands(command, typed.slice(command.id.split(':').length), current)
    : subcommands(config, commands, typed)
  return all.filter(([word]) => word.startsWith(current))
}

function subcommands(config: Config, commands: Command.Loadable[], typed: string[]): Candidate[] {
  const prefix = typed.map(word => `${word}:`).join('')
  const found = new Map<string, string | undefined>()
  for (const { id, summary } of commands.filter(one => one.id.startsWith(prefix))) {
    const [word = '', ...rest] = id.slice(prefix.length).split(':')
    found.set(word, rest.length > 0 ? config.findTopic(prefix + word)?.description : summary)
  }
  return [...found]
}

async function operands(
  command: Command.Loadable,
  typed: string[],
  current: string,
): Promise<Candidate[]> {
  const flags = Object.values(command.flags).filter(flag => !flag.hidden)
  const optionOf = (word: string | undefined) => {
    const flag = flags.find(one => word === `--${one.name}` || word === `-${one.char}`)
    return flag?.type === 'option' ? flag : undefined
  }
  // Names come only from the default daemon, and would be wrong for another.
  const list = async (lister: Lister | undefined) =>
    lister && !typed.some(word => word.startsWith('--server')) ? listNames(lister, current) : []
  const option = optionOf(typed.at(-1))
  if (option) {
    const lister = flagListers[option.name] ?? valueListers[String(option.helpValue)]
    return (option.options ?? (await list(lister))).map(word => [word])
  }
  if (current.startsWith('-')) return flags.map(flag => [`--${flag.name}`, flag.description])
  const given = typed.filter((word, at) => !word.startsWith('-') && !optionOf(typed[at - 1]))
  const last = Object.values(command.args).at(-1)
  const isRepeated = last?.description?.endsWith('may be repeated')
  const argument = Object.values(command.args)[given.length] ?? (isRepeated ? last : undefined)
  const isNewName =
    /:(create|add)$/.test(command.id) && ['name', 'snapshot'].includes(argument?.name ?? '')
  if (!argument || isNewName) return []
  const lister = argumentListers.find(([pattern]) => pattern.test(argument.description ?? ''))?.[1]
  return (argument.options ?? (await list(lister))).map(word => [word])
}

/**
 * Returns the names that `lister` finds in the cluster. A completion must never print an error, so
 * any failure yields no names.
 */
async function listNames(lister: Lister, current: string): Promise<string[]> {
  const { SHOAL_SERVER: server, SHOAL_CA_FILE: caFile, SHOAL_TOKEN: token } = process.env
  try {
    return await lister(
      new ApiClient(resolveServer({ server, 'ca-file': caFile }, token), timeoutMs),
      current,
    )
  } catch {
    return []
  }
}
