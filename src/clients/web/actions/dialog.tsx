// The buttons that offer actions, and the modal form that runs one. The shell renders the dialog, so
// that it outlives the row from which it was opened.
import { type ComponentChildren, isValidElement } from 'preact'
import { useEffect, useId, useLayoutEffect, useRef, useState } from 'preact/hooks'
import { ShownObjects } from '../../../api/shown-objects.ts'
import { ShoalError } from '../../../common/errors.ts'
import { Callout, ErrorNote, Message, Meter } from '../components/ui.tsx'
import {
  type Action,
  type Field,
  Form,
  fieldOf,
  type Outcome,
  type Progress,
  unchangedNotice,
} from '../data/action.ts'
import type { ConsoleClient } from '../data/client.ts'
import { adviceInTermsOf, inTermsOfForm } from '../data/form-errors.ts'
import { useAction, useSession } from '../data/hooks.ts'
import type { Session } from '../data/session.ts'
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
  // No token of a project can have the role admin.
  const isAttainable = (one: Action) => !session.isScoped || one.role !== 'admin'
  const others = all.filter(one => !offered.includes(one) && isAttainable(one))
  const denied = (props.namesRoles ?? !props.subject) ? others : []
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

/** Returns `action` with the fields that the session's token may use. */
function asOffered(action: Action, session: Session): Action {
  const { prefix } = session.user
  const withPrefix = (field: Field): Field =>
    field.isNewVolume && prefix !== undefined
      ? { initial: prefix, ...field, hint: `It must begin with ${prefix}` }
      : field
  const fields = action.fields?.filter(one => session.may(one.role ?? action.role))
  return { ...action, fields: fields?.map(withPrefix) }
}

/** @throws ShoalError `usage`, because the peer would only advise another token. */
function requirePrefix({ fields = [] }: Action, form: Form, prefix = ''): void {
  for (const { name } of fields.filter(one => one.isNewVolume))
    form.parse(name, text => {
      if (!text.startsWith(prefix))
        throw new ShoalError('usage', `the name must begin with ${prefix}`)
    })
}

/** A dialog that closes when its action succeeds, and otherwise shows the error and keeps the input. */
export function ActionDialog(props: { action: Action }) {
  const session = useSession()
  const [action] = useState(() => asOffered(props.action, session))
  const attempt = useAction()
  const [result, setResult] = useState<Outcome | null>(null)
  const [running, setRunning] = useState<Running | null>(null)
  const dialog = useRef<HTMLDialogElement>(null)
  const titleId = useId()
  useLayoutEffect(() => dialog.current!.showModal(), [])
  const { previewClient, boundClient } = useShownObjects(action)
  const close = () => dialog.current?.close()
  const submit = async (form: Form) => {
    requirePrefix(action, form, session.user.prefix)
    const client = await boundClient()
    const stopper = new AbortController()
    const report = (progress: Progress) => setRunning({ ...progress, stop: () => stopper.abort() })
    const work = { signal: stopper.signal, report }
    const ran = await action.run(client, form, work).finally(() => setRunning(null))
    const outcome: Outcome = typeof ran === 'string' ? { notice: ran } : ran
    const isIdle = client.hasChangedNothing && !action.changesNothing
    const notice = isIdle ? unchangedNotice : outcome.notice
    session.report(notice)
    if (outcome.secret || outcome.warnings?.length) setResult({ ...outcome, notice })
    else close()
  }
  return (
    <dialog
      ref={dialog}
      aria-labelledby={titleId}
      data-action={action.id}
      onClose={() => session.action === props.action && session.show(null)}
      // Closing would not stop the request, but would hide its error.
      onCancel={event => attempt.isBusy && event.preventDefault()}
    >
      <h2 id={titleId}>{action.title}</h2>
      {result ? (
        <Result action={action} outcome={result} />
      ) : (
        <ActionForm
          {...{ action, attempt, running, previewClient }}
          onSubmit={form => void attempt.run(() => submit(form))}
          onCancel={close}
        />
      )}
    </dialog>
  )
}

function Result({ action, outcome }: { action: Action; outcome: Outcome }) {
  const { notice, secret, warnings = [] } = outcome
  return (
    <form method="dialog">
      <p>{notice}.</p>
      {warnings.map(warning => (
        <Callout tone="warn">
          <Message text={adviceInTermsOf(warning, action)} />
        </Callout>
      ))}
      {secret && <Callout tone="warn">Copy it now. It is not shown again.</Callout>}
      {secret && <code class="secret">{secret}</code>}
      <footer>
        <button type="submit" class="primary" ref={button => button?.focus()}>
          Done
        </button>
      </footer>
    </form>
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

/** A long action that has reported its progress. */
interface Running extends Progress {
  stop: () => void
}

interface FormProps {
  running: Running | null
  action: Action
  attempt: { isBusy: boolean; error: unknown }
  previewClient: () => ConsoleClient
  onSubmit: (form: Form) => void
  onCancel: () => void
}

function ActionForm({ action, attempt, running, previewClient, onSubmit, onCancel }: FormProps) {
  const { fields = [] } = action
  const [values, setValues] = useState(() => initialValues(fields))
  const [submitted, setSubmitted] = useState(values)
  const [typed, setTyped] = useState('')
  const [file, setFile] = useState<File>()
  const form = new Form(values, file)
  const preview = usePreview(action, values, previewClient)
  const name = action.confirm?.(form) ?? null
  const isReady = preview.isPassed && !attempt.isBusy && (name === null || typed.trim() === name)
  const thrown = preview.error ?? (submitted === values ? attempt.error : null)
  const error = inTermsOfForm(thrown, action)
  const faulty = fieldOf(error, fields)
  const element = useRef<HTMLFormElement>(null)
  // A long form may have scrolled the place of the error out of view.
  useEffect(() => {
    element.current!.querySelector('[role=alert]')?.scrollIntoView({ block: 'nearest' })
  }, [attempt.error])
  return (
    <form
      ref={element}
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
          onFile={setFile}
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
      {running && <ProgressBar progress={running} />}
      <Footer {...{ action, running, isReady, onCancel }} isBusy={attempt.isBusy} />
    </form>
  )
}

function ProgressBar({ progress: { text, share } }: { progress: Progress }) {
  return (
    <div class="progress">
      <Meter share={share} tone="info" />
      <span role="progressbar" aria-label="Progress" aria-valuenow={Math.floor(100 * share)}>
        {text}
      </span>
    </div>
  )
}

function Footer(
  props: Pick<FormProps, 'action' | 'running' | 'onCancel'> & { isReady: boolean; isBusy: boolean },
) {
  const { action, running, isReady, isBusy } = props
  return (
    <footer>
      <button type="button" disabled={isBusy && !running} onClick={running?.stop ?? props.onCancel}>
        {running?.stopLabel ?? 'Cancel'}
      </button>
      <button type="submit" class={action.isDestructive ? 'danger' : 'primary'} disabled={!isReady}>
        {isBusy ? 'Working…' : (action.submitLabel ?? action.label)}
      </button>
    </footer>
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
      const outcome = await preview(newClient(), new Form(values)).then(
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
