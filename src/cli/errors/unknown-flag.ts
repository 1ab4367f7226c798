// A flag that a command does not have: what was meant by it, by the names that there are.
import { nearest } from '../../common/text/nearest.ts'
import { shellQuote } from '../../common/text/shell-quote.ts'

/** What oclif's parser throws, as far as it is used here. */
interface UnknownFlags {
  flags: string[]
  parse: {
    input: {
      args: Record<string, unknown>
      flags: Record<string, { hidden?: boolean }>
      context?: { id?: string }
    }
    /** The words that belong to no flag of the command. */
    output: { argv: string[] }
  }
}

/** Undefined for another error, or where nothing is like it. */
export function meantByFlag(thrown: unknown): string | undefined {
  if ((thrown as Error)?.constructor?.name !== 'NonExistentFlagsError') return undefined
  const { flags, parse } = thrown as UnknownFlags
  const name = nameOf(flags[0]!)
  if (name === undefined) return undefined
  if (name in parse.input.args) return `${name} is an argument, not a flag: ${asArguments(parse)}`
  const known = Object.keys(parse.input.flags).filter(one => !parse.input.flags[one]!.hidden)
  const likely = nearest(name, [...known, 'help'])
  return likely && `did you mean: --${likely}`
}

/** Of `--name` and `--name=value`; one letter says too little. */
function nameOf(word: string): string | undefined {
  return /^--([^=]+)/.exec(word)?.[1]
}

/** The command as it was meant, each word in its place. */
function asArguments({ input, output }: UnknownFlags['parse']): string {
  const given = new Map<string, string | undefined>()
  const others: string[] = []
  const words = [...output.argv]
  for (let word = words.shift(); word !== undefined; word = words.shift()) {
    const name = nameOf(word)
    if (name === undefined) others.push(word)
    else if (name in input.args) given.set(name, /=(.*)/.exec(word)?.[1] ?? words.shift())
  }
  const typed = Object.keys(input.args).map(name => {
    const value = given.get(name) ?? others.shift()
    return value === undefined ? name.toUpperCase() : shellQuote(value)
  })
  return ['shoal', ...(input.context?.id ?? '').split(':'), ...typed].join(' ')
}
