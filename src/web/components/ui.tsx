// The small building blocks that all pages share.
import type { ComponentChildren } from 'preact'
import { useState } from 'preact/hooks'
import { ShoalError } from '../../common/errors.ts'
import type { Query } from '../data/hooks.ts'
import { sentence, splitCommands } from '../data/text.ts'
import { Icon, type IconName } from './icon.tsx'

/** Selects a colour. It always accompanies a word or an icon. */
export type Tone = 'ok' | 'warn' | 'error' | 'info' | 'neutral'

type Children = { children?: ComponentChildren }

const statesByTone: [Tone, string[]][] = [
  ['ok', ['ok', 'up', 'in', 'done']],
  ['info', ['running', 'draining', 'opening', 'deleting']],
  ['warn', ['degraded', 'suspect', 'slow', 'paused', 'no_space']],
  ['error', ['down', 'blocked', 'empty', 'failed', 'fenced', 'stalled', 'unfit']],
]

/** Returns the tone for the state of a peer, disk, volume or task. */
export function toneOf(state: string): Tone {
  return statesByTone.find(([, states]) => states.includes(state))?.[0] ?? 'neutral'
}

/** Shows a state under the name that the command line uses. */
export function StateBadge({ state }: { state: string }) {
  return <span class={`badge ${toneOf(state)}`}>{state.replaceAll('_', ' ')}</span>
}

/** The title of a page, with its actions as children. */
export function PageHeader(props: Children & { title: string; beside?: ComponentChildren }) {
  return (
    <header class="page-header">
      <h1>{props.title}</h1>
      {props.beside}
      <div class="actions">{props.children}</div>
    </header>
  )
}

/** A titled section of a page. `aside` appears opposite the title. */
export function Card(props: Children & { title: string; aside?: ComponentChildren }) {
  return (
    <section class="card" aria-label={props.title}>
      <header>
        <h2>{props.title}</h2>
        {props.aside}
      </header>
      {props.children}
    </section>
  )
}

/** A bar that is filled to `share`, from 0 to 1. The figure must appear beside it as text. */
export function Meter({ share, tone = 'neutral' }: { share: number; tone?: Tone }) {
  return (
    <div class={`meter ${tone}`} aria-hidden="true">
      {share > 0 && <div style={{ width: `${100 * Math.min(1, share)}%` }} />}
    </div>
  )
}

/** A meter of used space, coloured from the fills at which Shoal warns and stops moving data. */
export function FillMeter({ share }: { share: number }) {
  return <Meter share={share} tone={share >= 0.9 ? 'error' : share >= 0.8 ? 'warn' : 'neutral'} />
}

/** Takes the place of a list that has no entries. */
export function Empty({ icon, title, children }: Children & { icon: IconName; title: string }) {
  return (
    <div class="empty">
      <Icon name={icon} />
      <strong>{title}</strong>
      {children && <p>{children}</p>}
    </div>
  )
}

/** Shows a message of the daemon, with the commands in it set as code. */
export function Message({ text }: { text: string }) {
  const parts = splitCommands(sentence(text))
  return <>{parts.map((part, index) => (index % 2 === 1 ? <code>{part}</code> : part))}</>
}

/** A highlighted message. Errors are announced to screen readers. */
export function Callout({ tone, children }: Children & { tone: Exclude<Tone, 'neutral'> }) {
  return (
    <div class={`callout ${tone}`} role={tone === 'error' ? 'alert' : undefined}>
      <Icon name={tone} />
      <div>{children}</div>
    </div>
  )
}

/** Shows an error with its cause and next step, or nothing if `error` is null. */
export function ErrorNote({ error, children }: Children & { error: unknown }) {
  if (!error) return null
  const { message, why, next } =
    error instanceof ShoalError ? error : new ShoalError('internal', String(error))
  return (
    <Callout tone="error">
      <strong>{sentence(message)}</strong>
      {children}
      {[why, next].map(
        text =>
          text && (
            <p>
              <Message text={text} />
            </p>
          ),
      )}
    </Callout>
  )
}

/** Takes the place of the content of a query that has no reply yet. */
export function Pending({ query }: { query: Query<unknown> }) {
  return query.error ? <ErrorNote error={query.error} /> : <p class="loading">Loading…</p>
}

/** A field that filters a list. */
export function SearchField(props: { label: string; onInput: (text: string) => void }) {
  return (
    <label class="search">
      <Icon name="search" />
      <input
        type="search"
        aria-label={props.label}
        placeholder={props.label}
        onInput={event => props.onInput(event.currentTarget.value.trim().toLowerCase())}
      />
    </label>
  )
}

const pageLength = 100

/** Limits a long list. Returns the rows to show, and a button that extends them if there are more. */
export function usePaged<T>(all: readonly T[]): [T[], ComponentChildren] {
  const [length, setLength] = useState(pageLength)
  const more = all.length > length && (
    <button type="button" class="more" onClick={() => setLength(length + pageLength)}>
      Show more ({all.length - length} left)
    </button>
  )
  return [all.slice(0, length), more]
}
