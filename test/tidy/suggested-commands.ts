// Finds the `shoal` commands that messages suggest, and checks them against the real commands. This
// covers hints for situations that no test can provoke cheaply; test/e2e/cluster/hints.long.test.ts runs
// the common ones.
import type { Command } from '@oclif/core'
import type { SourceFile } from './sources.ts'

/** Words that follow "shoal" in prose or in constants, rather than naming a command. */
const otherWords = ['on', 'here', 'there', 'gossip', 'join', 'membership', 'token']
/** A word of a command: an interpolation, or text up to the next space, quote or punctuation. */
const word = String.raw`(?:\$?\{[^{}]*\}|[\w/=.@-])+`
const mention = new RegExp(String.raw`(: |next: ['\x60])?(?<![\w/.-])shoal((?: ${word})+)`, 'g')

/** Describes each command in the strings of `file` that the command line would reject. */
export function invalidCommands(file: SourceFile, commands: Command.Loadable[]): string[] {
  const text = file.text
    .replace(/^#\[cfg\(test\)\]\nmod tests \{[\s\S]*/m, '')
    .replace(/^\s*(\/\/|\/?\*).*$/gm, '')
    .replace(/['`] \+\n\s*['`]|\\\n\s*/g, '')
  return [...text.matchAll(mention)].flatMap(([, lead, rest]) => {
    const words = rest!.match(new RegExp(word, 'g'))!.map(one => one.replace(/\.$/, ''))
    const fault = findFault(words, lead !== undefined, commands)
    return fault ? [`${file.path}: shoal${rest}: ${fault}`] : []
  })
}

/** `isComplete` means that the text offers the command to be run, and does not merely name it. */
function findFault(words: string[], isComplete: boolean, commands: Command.Loadable[]) {
  const command = commands.find(({ id }) => `${words.join(':')}:`.startsWith(`${id}:`))
  if (!command) {
    const isOpenEnded = words.slice(0, 2).some(one => /^(\$?\{|--help)/.test(one))
    return isOpenEnded || otherWords.includes(words[0]!) ? undefined : 'unknown command'
  }
  const rest = words.slice(command.id.split(':').length)
  const flags = rest.flatMap(one => /^--([a-z-]+)/.exec(one)?.[1] ?? [])
  const isKnown = (flag: string) => {
    const negated = command.flags[flag.replace(/^no-/, '')]
    const isAlias = Object.values(command.flags).some(one => one.aliases?.includes(flag))
    return flag in command.flags || isAlias || (negated?.type === 'boolean' && negated.allowNo)
  }
  const unknown = flags.find(flag => flag !== 'help' && !isKnown(flag))
  if (unknown) return `unknown flag --${unknown}`
  if (!isComplete || flags.includes('help')) return undefined
  const given = rest.slice(0, rest.findIndex(one => one.startsWith('--')) >>> 0).length
  const missing = Object.values(command.args).filter(arg => arg.required)[given]
  if (missing) return `missing argument ${missing.name}`
  const omitted = Object.values(command.flags).find(
    one => one.required && !flags.includes(one.name),
  )
  return omitted && `missing flag --${omitted.name}`
}
