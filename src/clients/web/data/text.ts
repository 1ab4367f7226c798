// Adapts the figures and messages of the command line to a page.
import { formatInterval } from '../../../common/duration.ts'
import { formatCount, formatLatency, formatThroughput } from '../../../common/text/figures.ts'
import { formatSize } from '../../../common/units.ts'

/** Separates a number from its unit, which the command line does not. */
function spaced(text: string): string {
  return text.replace(/^([\d.]+)(?=[^\d.])/, '$1\u00a0')
}

/** The formats of figures. Each takes the unit of the API: bytes, or microseconds. */
export const show = {
  count: formatCount,
  size: (bytes: number) => spaced(formatSize(Math.round(bytes))),
  throughput: (bytesPerSecond: number) => spaced(formatThroughput(bytesPerSecond)),
  latency: (us: number) => spaced(formatLatency(us)),
  percent: (share: number) => `${Math.floor(100 * share)}\u00a0%`,
}

/** Returns a count with its noun: "1 disk", "2 disks". */
export function counted(count: number, noun: string): string {
  return `${count.toLocaleString('en')} ${noun}${count === 1 ? '' : 's'}`
}

/** The first words that are no names, and the kinds of object, which are names only before a verb. */
const plainStart = new RegExp(
  '^(?:(?:the|an?|this|that|these|there|it|its|no|not|nothing|none|only|all|every|each|one|some|another|' +
    'cannot|if|to|on|in|at|for|with|without|invalid|unknown|missing|use|check|choose|retry|wait|run|add|' +
    'create|delete|remove|list|look|see|set|have|try)[ ,]|' +
    '(?:volume|snapshot|peer|disk|policy|project|backup|target|mirror|share|service|export|host|token|' +
    'schedule|cluster|task|alert|writes|data|[a-z]+ing|[a-z]+ed)s? (?!(?:no|is|was|has|does|cannot|already)\\b))',
)

/** Capitalizes a message, unless it starts with a command or with what may be a name. */
export function sentence(text: string): string {
  return plainStart.test(text) ? capitalized(text) : text
}

/** Capitalizes a text that starts with no name. */
export function capitalized(text: string): string {
  return text.replace(/^[a-z]/, letter => letter.toUpperCase())
}

/** The words at which prose resumes after a command. `on` can also be its last argument. */
const proseWord =
  '(?:(?:gives|shows|lists|fences|and|or|then|to|if|is|with|for|in|at)(?![\\w-])|on (?!--))'
/** A word of a command: a quoted text, or one that has commas only inside. */
const commandWord = '(?:"[^"]*"(?=[\\s;]|$)|[^\\s;,"`]+(?:,[^\\s;,"`]+)*)'
/**
 * Matches a `shoal` command within a message. It ends at a semicolon, a comma or a closing quote, or
 * where prose resumes. The name of the program alone, as in "start shoal on p3", is none.
 */
const command = new RegExp(
  `((?<![\\w/.-])(?<!group |user )shoal(?: (?!${proseWord})${commandWord})+)`,
)

/** Splits a message into parts, of which those at odd indexes are commands. */
export function splitCommands(text: string): string[] {
  return text.split(command)
}

/** Formats Unix ms or an ISO time as `2027-01-04 15:04:05`, in the browser's time zone. */
export function showTime(time: number | string): string {
  const date = new Date(time)
  const local = new Date(date.getTime() - 60_000 * date.getTimezoneOffset())
  return local.toISOString().slice(0, 19).replace('T', ' ')
}

/** Gives the ISO times in a message of the daemon the format of all other times. */
export function withLocalTimes(text: string): string {
  return text.replace(/\d{4}-\d\d-\d\dT[\d:.]+Z/g, iso => showTime(iso))
}

/** Replaces the method and the path of a request in a message, which mean nothing on a page. */
export function withoutRoutes(text: string): string {
  return text.replace(/\b(?:GET|POST|DELETE) \/v1\/\S*[\w}]/g, 'this request')
}

/** Formats a value that may be unknown. */
export function orDash<T>(value: T | null | undefined, format: (value: T) => string = String) {
  return value === null || value === undefined || value === '' ? '–' : format(value)
}

/** Formats the used space of a volume or a policy, which is an estimate unless all its disks replied. */
export function showUsed(space?: { used: number | null; used_is_estimate: boolean }): string {
  return orDash(
    space?.used,
    bytes => `${space?.used_is_estimate ? 'about ' : ''}${show.size(bytes)}`,
  )
}

const namesShown = 3

/** Lists the first names and counts the others: "a, b, c and 997 more". */
export function someOf(names: readonly string[]): string {
  const more = names.length - namesShown
  return names.slice(0, namesShown).join(', ') + (more > 0 ? ` and ${more} more` : '')
}

/** Describes a retention: "24 × 1h, 7 × 1d". */
export function showTiers(tiers: readonly { period_ms: number; count: number }[]): string {
  return tiers.map(tier => `${tier.count}\u00a0×\u00a0${formatInterval(tier.period_ms)}`).join(', ')
}
