// The inputs of a dialog, each with its hint and its error.
import { useEffect, useId, useState } from 'preact/hooks'
import { ErrorNote } from '../components/ui.tsx'
import { checked, type Field } from '../data/action.ts'
import { useSession } from '../data/hooks.ts'

/**
 * The attributes of an input field for a name or a token, which turn off the browser's automatic
 * corrections.
 */
export const verbatimInput = {
  autocomplete: 'off',
  autocapitalize: 'none',
  spellcheck: false,
} as const

interface FieldProps {
  field: Field
  value: string
  error: unknown
  onChange: (value: string) => void
  onFile?: (file: File | undefined) => void
}

/** Renders one field. */
export function FieldInput({ field, value, error, onChange, onFile }: FieldProps) {
  const id = useId()
  const { prefix } = useSession().user
  // The field starts with the prefix, which is a valid name, but hardly the intended one.
  const isBarePrefix = field.isNewVolume && value.trim() === prefix
  const shared = {
    id,
    name: field.name,
    'aria-invalid': !!error,
    'aria-describedby': `${id}-notes`,
  }
  const isCheckbox = field.type === 'checkbox'
  return (
    <div class={isCheckbox ? 'field check' : 'field'}>
      <label for={id}>
        {field.label} {field.isOptional && <span class="muted">(optional)</span>}
      </label>
      {isCheckbox ? (
        <input
          {...shared}
          type="checkbox"
          checked={value === checked}
          onChange={event => onChange(event.currentTarget.checked ? checked : '')}
        />
      ) : field.type === 'file' ? (
        <input
          {...shared}
          type="file"
          required
          onChange={({ currentTarget: { files } }) => {
            onFile?.(files?.[0])
            onChange(files?.[0]?.name ?? '')
          }}
        />
      ) : field.type === 'lines' ? (
        <textarea
          {...shared}
          {...verbatimInput}
          rows={3}
          required={!field.isOptional}
          value={value}
          onInput={event => onChange(event.currentTarget.value)}
        />
      ) : field.options ? (
        <select {...shared} value={value} onChange={event => onChange(event.currentTarget.value)}>
          {field.options.map(option => (
            <option value={option}>{option || field.placeholder}</option>
          ))}
        </select>
      ) : (
        <input
          {...shared}
          {...verbatimInput}
          type={(field.type ?? 'text') as 'text'}
          ref={input => input?.setCustomValidity(isBarePrefix ? `Add a name after ${prefix}` : '')}
          list={field.suggest && `${id}-list`}
          required={!field.isOptional}
          placeholder={field.placeholder}
          value={value}
          onInput={event => onChange(event.currentTarget.value)}
        />
      )}
      {field.suggest && <Suggestions id={`${id}-list`} suggest={field.suggest} />}
      <div id={`${id}-notes`} class="notes">
        {error ? <ErrorNote error={error} /> : field.hint && <p class="muted">{field.hint}</p>}
      </div>
    </div>
  )
}

function Suggestions({ id, suggest }: { id: string; suggest: NonNullable<Field['suggest']> }) {
  const { client } = useSession()
  const [options, setOptions] = useState<[string, string][]>([])
  // Without suggestions, the operator can still type the value.
  useEffect(() => void suggest(client).then(setOptions, () => undefined), [suggest])
  return (
    <datalist id={id}>
      {options.map(([value, description]) => (
        <option value={value}>{description}</option>
      ))}
    </datalist>
  )
}
