// The buttons that offer actions, and the modal form that runs one. The shell renders the dialog, so
// that it outlives the row from which it was opened.
import { type ComponentChildren, isValidElement } from 'preact'
import { useEffect, useId, useLayoutEffect, useRef, useState } from 'preact/hooks'
import { ShownObjects } from '../../../api/shown-objects.ts'
import { ShoalError } from '../../../common/errors.ts'
import { Callout, ErrorNote } from '../components/ui.tsx'
import { type Action, type Field, Form, fieldOf, type Secret } from '../data/action.ts'
import type { ConsoleClient } from '../data/client.ts'
import { inTermsOfForm } from '../data/form-errors.ts'
import { useAction, useSession } from '../data/hooks.ts'
import { FieldInput } from './fields.tsx'

/** The pause in typing after which the preview is repeated. */
const previewDelayMs = 350
/** The pause after a failed preview, whose cause may pass without a change of the input. */
const previewRetryMs = 3_000

/**
 * Shows a button for each action that the session's role permits. With a `subject`, which screen
 * readers append to each label, they are the small buttons of a row. Elsewhere, or with `namesRoles`,
 * a note names the role that the other actions need.
 */
export function ActionButtons(props: {
  actions: (Action | false | null | undefined)[]
  subject?: string
  isPrimary?: boolean
  namesRoles?: boolean
}) {
  const session = useSession()
  const all = props.actions.filter((one): one is Action => !!one)
  const offered = all.filter(one => session.may(one.role))
  const denied =
    (props.namesRoles ?? !props.subject) ? all.filter(one => !offered.includes(one)) : []
  if (offered.length + denied.length === 0) return null
  const classOf = (action: Action, index: number) =>
    [
      props.subject && 'small',
      action.isDestructive ? 'destructive' : props.isPrimary && index === 0 && 'primary',
    ].filter(Boolean)
  return (
    <span class="buttons">
      {offered.map((action, index) => (
        <button
          key={action.label}
          type="button"
          class={classOf(action, index).join(' ')}
          aria-label={props.subject && `${action.label} ${props.subject}`}
          onClick={() => session.show(action)}
        >
          {action.label}
        </button>
      ))}
      {[...Map.groupBy(denied, one => one.role)].map(([role, actions]) => (
        <span key={role} class="muted">
          Needs the role {role}: {actions.map(one => one.label.toLowerCase()).join(', ')}
        </span>
      ))}
    </span>
  )
}

/** A dialog that closes when its action succeeds, and otherwise shows the error and keeps the input. */
export function ActionDialog({ action }: { action: Action }) {
  const session = useSession()
  const attempt = useAction()
  const [result, setResult] = useState<Secret | null>(null)
  const dialog = useRef<HTMLDialogElement>(null)
  const titleId = useId()
  useLayoutEffect(() => dialog.current!.showModal(), [])
  const { previewClient, boundClient } = useShownObjects(action)
  const close = () => dialog.current?.close()
  const submit = async (form: Form) => {
    const outcome = await action.run(await boundClient(), form)
    session.report(typeof outcome === 'string' ? outcome : outcome.notice)
    if (typeof outcome === 'string') close()
    else setResult(outcome)
  }
  return (
    <dialog
      ref={dialog}
      aria-labelledby={titleId}
      onClose={() => session.action === action && session.show(null)}
      // Closing would not stop the request, but would hide its error.
      onCancel={event => attempt.isBusy && event.preventDefault()}
    >
      <h2 id={titleId}>{action.title}</h2>
      {result ? (
        <form method="dialog">
          <Callout tone="warn">Copy it now. It is not shown again.</Callout>
          <code class="secret">{result.secret}</code>
          <footer>
            <button type="submit" class="primary" ref={button => button?.focus()}>
              Done
            </button>
          </footer>
        </form>
      ) : (
        <ActionForm
          action={action}
          attempt={attempt}
          previewClient={previewClient}
          onSubmit={form => void attempt.run(() => submit(form))}
          onCancel={close}
        />
      )}
    </dialog>
  )
}

/**
 * Notes the objects that the dialog names when it opens. `previewClient` returns the client for a new
 * preview. `boundClient` checks that what was shown still holds, and returns the client for the action.
 */
function useShownObjects({ title, command, fields = [] }: Action) {
  const { client } = useSession()
  const [{ shown, failure }] = useState(() => {
    const shown = new ShownObjects(names => client.call('identity.list', { body: { names } }))
    const choices = fields.flatMap(field => field.options ?? [])
    const text = [title, command(new Form(initialValues(fields))), ...choices].join(' ')
    return { shown, failure: shown.note(text).catch((thrown: ShoalError) => thrown) }
  })
  const previewClient = () => {
    shown.forgetLists()
    return client.boundTo(shown)
  }
  const boundClient = async () => {
    const error = await failure
    if (error) {
      const next = 'close this dialog, and open it again'
      throw new ShoalError(error.code, error.message, { why: error.why, next })
    }
    await shown.verify()
    return client.boundTo(shown)
  }
  return { previewClient, boundClient }
}

interface FormProps {
  action: Action
  attempt: { isBusy: boolean; error: unknown }
  previewClient: () => ConsoleClient
  onSubmit: (form: Form) => void
  onCancel: () => void
}

function ActionForm({ action, attempt, previewClient, onSubmit, onCancel }: FormProps) {
  const { fields = [] } = action
  const [values, setValues] = useState(() => initialValues(fields))
  const [submitted, setSubmitted] = useState(values)
  const [typed, setTyped] = useState('')
  const form = new Form(values, initialValues(fields))
  const preview = usePreview(action, values, previewClient)
  const name = action.confirm?.(form) ?? null
  const isReady = preview.isPassed && !attempt.isBusy && (name === null || typed.trim() === name)
  const thrown = preview.error ?? (submitted === values ? attempt.error : null)
  const error = inTermsOfForm(thrown, action)
  const faulty = fieldOf(error, fields)
  return (
    <form
      onSubmit={event => {
        event.preventDefault()
        setSubmitted(values)
        if (isReady) onSubmit(form)
      }}
    >
      {action.description && <p>{action.description}</p>}
      {fields.map(field => (
        <FieldInput
          key={field.name}
          field={field}
          value={values[field.name]!}
          error={field.name === faulty ? error : null}
          onChange={value => setValues(old => ({ ...old, [field.name]: value }))}
        />
      ))}
      {preview.content}
      {faulty === undefined && <ErrorNote error={error} />}
      {name !== null && (
        <FieldInput
          field={{ name: 'confirm', label: `Type ${name} to continue` }}
          value={typed}
          error={null}
          onChange={setTyped}
        />
      )}
      <Command text={action.command(form)} />
      <footer>
        <button type="button" disabled={attempt.isBusy} onClick={onCancel}>
          Cancel
        </button>
        <button
          type="submit"
          class={action.isDestructive ? 'danger' : 'primary'}
          disabled={!isReady}
        >
          {attempt.isBusy ? 'Working…' : (action.submitLabel ?? action.label)}
        </button>
      </footer>
    </form>
  )
}

function initialValues(fields: readonly Field[]): Record<string, string> {
  return Object.fromEntries(fields.map(one => [one.name, one.initial ?? one.options?.[0] ?? '']))
}

const commandsShown = 5

function Command({ text }: { text: string }) {
  const lines = text.split('\n')
  const more = lines.length > commandsShown ? [`# and ${lines.length - commandsShown} more`] : []
  return (
    <div class="command">
      <span class="muted">On the command line</span>
      <code>{[...lines.slice(0, commandsShown), ...more].join('\n')}</code>
    </div>
  )
}

/** Runs the action's dry run whenever the required fields are complete and have stopped changing. */
function usePreview(
  { preview, fields = [] }: Action,
  values: Record<string, string>,
  newClient: () => ConsoleClient,
) {
  const [last, setLast] = useState<{
    values: object
    content?: ComponentChildren
    error?: unknown
  }>()
  const isFilled = (field: Field) =>
    field.isOptional || field.options || field.type === 'checkbox' || values[field.name]!.trim()
  const isComplete = fields.every(isFilled)
  useEffect(() => {
    if (!preview || !isComplete) return undefined
    let isCurrent = true
    const check = async () => {
      const outcome = await preview(newClient(), new Form(values, initialValues(fields))).then(
        // A check may return the reply of its dry run, which would break the rendering of the form.
        content => ({
          content: typeof content === 'string' || isValidElement(content) ? content : null,
        }),
        error => ({ error }),
      )
      if (!isCurrent) return
      setLast({ values, ...outcome })
      if ('error' in outcome) timer = setTimeout(check, previewRetryMs)
    }
    let timer = setTimeout(check, last ? previewDelayMs : 0)
    return () => {
      isCurrent = false
      clearTimeout(timer)
    }
  }, [values])
  if (!preview) return { isPassed: true, content: null, error: null }
  if (last?.values === values)
    return { isPassed: !last.error, content: last.content, error: last.error }
  return { isPassed: false, content: isComplete && <p class="muted">Checking…</p>, error: null }
}
