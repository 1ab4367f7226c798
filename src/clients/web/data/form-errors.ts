// Rewords an error of the API for a dialog, which has labels where the API has fields and the command
// line has flags.
import { ShoalError } from '../../../common/errors.ts'
import { type Action, Form } from './action.ts'
import { splitCommands } from './text.ts'

/** Returns the labels of an action's fields by the words with which messages name them. */
function labelsOf({ fields = [], command }: Action): Map<string, string> {
  const labels = new Map<string, string>()
  for (const { name, label } of fields) {
    labels.set(`--${name.replace(/_ms$/, '').replaceAll('_', '-')}`, label)
    if (name.includes('_')) labels.set(name, label)
    // The equivalent command shows which flag takes the value of the field.
    const flag = /(--[\w-]+) '?PROBE\b/.exec(command(new Form({ [name]: 'PROBE' }, {})))?.[1]
    if (flag) labels.set(flag, label)
  }
  return labels
}

/** Returns `error` with the labels of the action's fields. Suggested commands keep their flags. */
export function inTermsOfForm(error: unknown, action: Action): unknown {
  if (!(error instanceof ShoalError)) return error
  const { code, message, why, next, data } = error
  if (data?.field_fault) {
    const path = String(data.invalid_field).split('.')
    const field = action.fields?.find(one => path.includes(one.name))
    const subject = field ? `"${field.label}"` : `the ${path.at(-1)!.replaceAll('_', ' ')}`
    const rule = /: (must .*)/.exec(message)?.[1] ?? 'is not valid'
    const worded = rule.replace('<=', 'at most').replace('>=', 'at least')
    return new ShoalError(code, `${subject} ${worded}`, { data })
  }
  const labels = labelsOf(action)
  const reword = (prose: string) =>
    prose.replace(/--[\w-]+|\b[a-z]+_\w+/g, word =>
      labels.has(word) ? `"${labels.get(word)}"` : word,
    )
  const relabel = (text: string) =>
    splitCommands(text)
      .map((part, index) => (index % 2 === 1 ? part : reword(part)))
      .join('')
  const details = { why: why && relabel(why), next: next && relabel(next), data }
  return new ShoalError(code, relabel(message), details)
}
