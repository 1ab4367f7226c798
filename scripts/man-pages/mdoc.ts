// Helpers that generate the subset of mdoc(7) that the manual pages use.

/** A manual page. `body` holds lines of mdoc source. */
export interface Page {
  title: string
  section: number
  version: string
  body: string[]
}

/** A fixed date instead of the build date, so that the pages are reproducible. */
const date = 'November 21, 2026'

/** Renders the prologue and the body. */
export function renderPage(page: Page): string {
  const head = [
    '.\\" Generated from the commands by scripts/man; do not edit.',
    `.Dd ${date}`,
    `.Dt ${page.title.toUpperCase()} ${page.section}`,
    `.Os Shoal ${page.version}`,
  ]
  return `${[...head, ...page.body].join('\n')}\n`
}

/** Escapes plain text, so that roff does not interpret any of it as a request or escape. */
export function escapeText(text: string): string {
  return text
    .replace(/\\/g, '\\e')
    .replace(/^([.'])/gm, '\\&$1')
    .replace(/-/g, '\\-')
}

/** Quotes a macro argument, so that it is neither split at spaces nor read as a macro name. */
export function argument(text: string): string {
  return `"${escapeText(text).replace(/"/g, '""')}"`
}

/** Escapes text and puts each sentence on its own line, as roff expects for spacing. */
export function sentences(text: string): string[] {
  return escapeText(text)
    .replace(/([.!?]) (?=[A-Z])/g, '$1\n')
    .split('\n')
    .map(line => line.trim())
    .filter(line => line !== '')
}

/** Renders a section, or nothing if it has no lines. */
export function section(name: string, lines: string[]): string[] {
  return lines.length === 0 ? [] : [`.Sh ${name}`, ...lines]
}

/** Renders a tagged list. Tags and texts must already be escaped. */
export function list(items: { tag: string; text: string[] }[]): string[] {
  if (items.length === 0) return []
  return ['.Bl -tag -width Ds', ...items.flatMap(item => [`.It ${item.tag}`, ...item.text]), '.El']
}

/** Renders lines of plain text as an indented literal block. */
export function display(lines: string[]): string[] {
  return ['.Bd -literal -offset indent', ...lines.map(escapeText), '.Ed']
}
