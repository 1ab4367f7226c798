// The modal form that every action uses, and its fields.
import type { ComponentChildren } from 'preact'
import { useId, useLayoutEffect, useRef } from 'preact/hooks'
import { ErrorNote } from '../components/ui.tsx'
import { useAction, useSession } from '../data/hooks.ts'

interface DialogProps {
  title: string
  submitLabel: string
  isDestructive?: boolean
  isReady?: boolean
  /** Performs the action with the form's named fields, and returns the text that confirms it. */
  onSubmit: (field: (name: string) => string) => Promise<string>
  onClose: () => void
  children: ComponentChildren
}

/** A dialog that closes when its action succeeds, and otherwise shows the error and keeps the input. */
export function Dialog({ isReady = true, ...props }: DialogProps) {
  const session = useSession()
  const { isBusy, error, run } = useAction()
  const dialog = useRef<HTMLDialogElement>(null)
  const titleId = useId()
  useLayoutEffect(() => dialog.current!.showModal(), [])
  const submit = async (form: HTMLFormElement) => {
    const fields = new FormData(form)
    session.report(await props.onSubmit(name => String(fields.get(name) ?? '').trim()))
    dialog.current?.close()
  }
  return (
    <dialog
      ref={dialog}
      aria-labelledby={titleId}
      onClose={props.onClose}
      // Closing would not stop the request, but would hide its error.
      onCancel={event => isBusy && event.preventDefault()}
    >
      <form
        onSubmit={event => {
          event.preventDefault()
          const form = event.currentTarget
          if (isReady) void run(() => submit(form))
        }}
      >
        <h2 id={titleId}>{props.title}</h2>
        {props.children}
        <ErrorNote error={error} />
        <footer>
          <button type="button" disabled={isBusy} onClick={() => dialog.current!.close()}>
            Cancel
          </button>
          <button
            type="submit"
            class={props.isDestructive ? 'danger' : 'primary'}
            disabled={isBusy || !isReady}
          >
            {props.submitLabel}
          </button>
        </footer>
      </form>
    </dialog>
  )
}

/** The attributes of an input for a name or a token, which the browser must not correct. */
export const verbatimInput = {
  required: true,
  autocomplete: 'off',
  autocapitalize: 'none',
  spellcheck: false,
} as const

const sizeUnits = { TiB: 2 ** 40, GiB: 2 ** 30, MiB: 2 ** 20 }

/** The fields `amount` and `unit`, which together form a size that `parseSize` accepts. */
export function SizeField({ label, bytes }: { label: string; bytes: number }) {
  const id = useId()
  const [unit, unitBytes] = Object.entries(sizeUnits).find(([, size]) => bytes % size === 0) ?? [
    'MiB',
    sizeUnits.MiB,
  ]
  return (
    <div class="field">
      <label for={id}>{label}</label>
      <div class="joined">
        <input
          id={id}
          name="amount"
          type="number"
          min="0"
          step="any"
          required
          defaultValue={Math.ceil(bytes / unitBytes)}
        />
        <Select name="unit" label="Unit" options={Object.keys(sizeUnits).reverse()} first={unit} />
      </div>
    </div>
  )
}

/** A choice that starts at `first`, and keeps the operator's selection when the page refreshes. */
export function Select(props: { name: string; label: string; options: string[]; first: string }) {
  const select = useRef<HTMLSelectElement>(null)
  useLayoutEffect(() => {
    select.current!.value = props.first
  }, [props.first])
  return (
    <select ref={select} name={props.name} aria-label={props.label} required>
      {props.options.map(option => (
        <option key={option}>{option}</option>
      ))}
    </select>
  )
}
