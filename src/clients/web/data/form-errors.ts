// Rewords an error of the API for a dialog, which has labels where the API has fields and the command
// line has flags. Advice that needs a flag for which the dialog has no field is left out.
import { ShoalError } from '../../../common/errors.ts'
import { type Action, type Field, Form } from './action.ts'
import { splitCommands } from './text.ts'

/** The fields of a form, by the words with which messages name them. */
type Terms = Map<string, Field>
type Dialog = Pick<Action, 'fields' | 'command'>

const flagPattern = /(?<![\w-])--[a-z][\w-]*/g
const verbs = 'add|use|pass|give|omit|repeat (?:the|this) command with'
/** Matches a flag with the verb before it and the word after it, or the name of a field of the API. */
const termPattern = new RegExp(
  `(?:\\b(${verbs}) )?(${flagPattern.source})( [\\w.]+)?|\\b[a-z]+_\\w+`,
  'g',
)
const omissionNote = 'the command line has further options for this'

function termsOf({ fields = [], command }: Dialog): Terms {
  const terms: Terms = new Map()
  for (const field of fields) {
    const { name } = field
    terms.set(`--${field.flag ?? name.replace(/_ms$/, '').replaceAll('_', '-')}`, field)
    if (name.includes('_')) terms.set(name, field)
    // The equivalent command shows which flag takes the value of the field.
    const flag = /(--[\w-]+) '?PROBE\b/.exec(command(new Form({ [name]: 'PROBE' })))?.[1]
    if (flag) terms.set(flag, field)
  }
  return terms
}

/** Returns `error` in the terms of a dialog's fields. The commands that it suggests stay whole. */
export function inTermsOfForm(error: unknown, dialog: Dialog): unknown {
  if (!(error instanceof ShoalError)) return error
  const { code, message, why, next, data } = error
  if (data?.field_fault) {
    const path = String(data.invalid_field).split('.')
    const field = dialog.fields?.find(one => path.includes(one.name))
    const subject = field ? `"${field.label}"` : `the ${path.at(-1)!.replaceAll('_', ' ')}`
    const rule = /: (must .*)/.exec(message)?.[1] ?? 'is not valid'
    const worded = rule.replace('<=', 'at most').replace('>=', 'at least')
    return new ShoalError(code, `${subject} ${worded}`, { data })
  }
  const terms = termsOf(dialog)
  const details = { why: why && reword(why, terms), next: next && advise(next, terms), data }
  return new ShoalError(code, reword(message, terms), details)
}

/** Returns a warning or other advice in the terms of a dialog's fields. */
export function adviceInTermsOf(advice: string, dialog: Dialog): string {
  return advise(advice, termsOf(dialog))
}

/** Keeps the steps of `advice`, and their alternatives, that the form allows to follow. */
function advise(advice: string, terms: Terms): string {
  const isPossible = (text: string) =>
    proseOf(text).every(prose => (prose.match(flagPattern) ?? []).every(flag => terms.has(flag)))
  const plain = withoutConfirmation(advice)
  if (isPossible(plain)) return reword(plain, terms)
  const steps: string[] = []
  let isLastOmitted = false
  for (const step of plain.split('; ')) {
    const alternatives = step.split(/, (?=or |unless )/)
    const kept = alternatives.filter(isPossible)
    // The alternatives share the condition of the first, and a sequel needs the step before it.
    const lacksCondition = kept[0] !== alternatives[0] && /^(or, )?(if|to|for) /.test(step)
    const lacksStart: boolean = isLastOmitted && /^(and )?(then|after|once)\b/.test(step)
    isLastOmitted = kept.length === 0 || lacksCondition || lacksStart
    if (isLastOmitted) continue
    const text = kept.join(', ')
    steps.push(steps.length === 0 ? text.replace(/^or,? /, '') : text)
  }
  return [...steps.map(step => reword(step, terms)), omissionNote].join('; ')
}

function proseOf(text: string): string[] {
  return splitCommands(text).filter((_, index) => index % 2 === 0)
}

function mapProse(text: string, change: (prose: string) => string): string {
  const parts = splitCommands(text)
  return parts.map((part, index) => (index % 2 === 1 ? part : change(part))).join('')
}

/** A dialog asks for its confirmation by itself. */
function withoutConfirmation(text: string): string {
  return mapProse(text, prose =>
    prose.replace(/'(--[\w-]+) --confirm [^']+'/g, '$1').replace(/(--[\w-]+) --confirm \S+/g, '$1'),
  )
}

/** Replaces the flags and the names of fields outside of commands. An unknown flag becomes a word. */
function reword(text: string, terms: Terms): string {
  const replace = (all: string, verb = '', flag = all, following = '') => {
    const field = terms.get(flag)
    const before = verb && `${verb} `
    if (!field)
      return flag.startsWith('--') ? `${before}the option "${flag.slice(2)}"${following}` : all
    const label = `"${field.label}"`
    // A word in capitals stands for the value of the flag.
    const after = /^ [A-Z]+$/.test(following) ? '' : following
    if (verb === '') return `${label}${after}`
    if (verb === 'omit') return `clear ${label}${after}`
    if (field.type === 'checkbox') return `select ${label}${after}`
    const isValue = field.options?.includes(after.trim()) || /^ \d/.test(after)
    return isValue ? `set ${label} to${after}` : `fill in ${label}${after}`
  }
  return mapProse(withoutConfirmation(text), prose => prose.replace(termPattern, replace))
}
