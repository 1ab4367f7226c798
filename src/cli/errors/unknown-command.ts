// Suggests a correction for an unknown command. For a typo it never suggests a destructive one,
// because an operator who follows the suggestion did not ask for it.

import { nearest } from '../../common/text/nearest.ts'
import { translateCommand } from './foreign-words.ts'

/** The last words of commands that destroy data or interrupt I/O. */
const destructiveVerbs = [
  ...['delete', 'remove', 'leave', 'recover', 'rollback', 'restore', 'erase'],
  ...['detach', 'unmount', 'drain', 'down', 'kill', 'stop'],
]

/**
 * Returns the hint for the unknown command that `words` begin with. `commands` lists the visible
 * commands, such as `disk add`.
 */
export function suggestForUnknownCommand(words: string[], commands: string[]): string {
  const translated = translateCommand(words, commands)
  if (translated) return `did you mean: ${translated}`
  const [first = '', second] = words
  const topic = nearest(first, [...new Set(commands.map(one => one.split(' ')[0]!))])
  if (topic === undefined || destructiveVerbs.includes(topic))
    return 'shoal --help lists all commands'
  const verbs = commands.filter(one => one.startsWith(`${topic} `)).map(one => one.split(' ')[1]!)
  if (verbs.length === 0 || second === undefined) return `did you mean: shoal ${topic}`
  // The verbs are compared alone, because the shared topic would make all of them look similar.
  const verb = nearest(second, verbs)
  if (verb === undefined || destructiveVerbs.includes(verb))
    return `shoal ${topic} --help lists the ${topic} commands`
  return `did you mean: shoal ${topic} ${verb}`
}
