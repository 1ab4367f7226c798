// The small building blocks that all pages share.
import type { ComponentChildren } from 'preact'
import { ShoalError } from '../../../common/errors.ts'
import type { Query } from '../data/hooks.ts'
import { lastAddressOf, useParameter } from '../data/route.ts'
import { sentence, splitCommands, withLocalTimes } from '../data/text.ts'
import { Icon, type IconName } from './icon.tsx'

/** The meaning of a colour in the console. A colour always accompanies a word or an icon. */
export type Tone = 'ok' | 'warn' | 'error' | 'info' | 'neutral'

type Children = { children?: ComponentChildren }

const statesByTone: [Tone, string[]][] = [
  [
    'ok',
    [
      'ok',
      'up',
      'in',
      'done',
      'active',
      'optimized',
      'listening',
      'serving',
      'clean',
      'repaired',
      'trimmed',
    ],
  ],
  ['info', ['running', 'draining', 'opening', 'deleting', 'initial', 'syncing', 'starting']],
  [
    'warn',
    [
      'degraded',
      'unfit',
      'suspect',
      'slow',
      'paused',
      'no_space',
      'too_hot',
      'refused',
      'expired',
      'late',
      'suspended',
      'incomplete',
      'unconfirmed',
    ],
  ],
  [
    'error',
    [
      'down',
      'blocked',
      'empty',
      'failed',
      'fenced',
      'stalled',
      'stuck',
      'failing',
      'diverged',
      'damaged',
      'unreachable',
    ],
  ],
]

/** Returns the tone for the state of a peer, disk, volume or task. */
export function toneOf(state: string): Tone {
  return statesByTone.find(([, states]) => states.includes(state))?.[0] ?? 'neutral'
}

/** Shows a state under the name that the command line uses, except that an unfit disk is rebuilding. */
export function StateBadge({ state }: { state: string }) {
  const text = state === 'unfit' ? 'rebuilding' : state.replaceAll('_', ' ')
  return <span class={`badge ${toneOf(state)}`}>{text}</span>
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
  const parts = splitCommands(sentence(withLocalTimes(text)))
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

/** A field that filters a list. It keeps its text in the parameter `match` of the URL. */
export function SearchField({ label }: { label: string }) {
  const [text, setText] = useParameter('match')
  return (
    <label class="search">
      <Icon name="search" />
      <input
        type="search"
        aria-label={label}
        aria-keyshortcuts="/"
        placeholder={label}
        maxLength={255}
        value={text}
        onInput={event => setText(event.currentTarget.value)}
      />
    </label>
  )
}

/** Returns a test for whether a text contains all words of the page's `SearchField`. */
export function useMatch(): (...texts: unknown[]) => boolean {
  const words = useParameter('match')[0].toLowerCase().split(/\s+/)
  return (...texts) => words.every(word => texts.join(' ').toLowerCase().includes(word))
}

/** A choice among `options`, by value, that is kept in a parameter of the URL. `''` is the default. */
export function Segments(props: { parameter: string; label: string; options: [string, string][] }) {
  const [chosen, choose] = useParameter(props.parameter)
  return (
    <fieldset class="segments" aria-label={props.label}>
      {props.options.map(([value, label]) => (
        <button type="button" aria-pressed={value === chosen} onClick={() => choose(value)}>
          {label}
        </button>
      ))}
    </fieldset>
  )
}

/** A grid of terms and their values. A value of `false` omits its term. */
export function Facts({
  facts,
  children,
}: Children & { facts: Record<string, ComponentChildren> }) {
  const shown = Object.entries(facts).filter(([, value]) => value !== false)
  return (
    <dl class="facts">
      {shown.map(([term, value]) => (
        <div key={term}>
          <dt>{term}</dt>
          <dd>{value}</dd>
        </div>
      ))}
      {children}
    </dl>
  )
}

/** The link from the page of one object to their list. It restores the list's filters. */
export function BackLink({ page, label }: { page: string; label: string }) {
  return (
    <a class="back" href={lastAddressOf(page)}>
      ← {label}
    </a>
  )
}
