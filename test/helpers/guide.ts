// Reads the commands of the operator's guide, so that the tests run exactly what it recommends.
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { packageRoot } from '../../src/common/version.ts'

/** A heading of a Markdown document. `level` is 1 for the title, and `line` counts from 0. */
export interface Heading {
  level: number
  title: string
  line: number
}

/** Lists the headings among the lines of a document. A comment in a code block is not one. */
export function headingsOf(lines: string[]): Heading[] {
  let isInCode = false
  return lines.flatMap((text, line) => {
    if (/^ *```/.test(text)) isInCode = !isInCode
    const match = isInCode ? null : /^(#+) (.+)/.exec(text)
    return match ? [{ level: match[1]!.length, title: match[2]!, line }] : []
  })
}

/**
 * Returns the text under a heading, with its subsections. `page` is relative to the repository, so that
 * only this page becomes an input of the test.
 */
export function section(page: string, heading: string): string {
  const lines = readFileSync(join(packageRoot, page), 'utf8').split('\n')
  const headings = headingsOf(lines)
  const start = headings.find(one => one.level > 1 && one.title === heading)
  if (!start) throw new Error(`${page} has no section ${heading}`)
  const next = headings.find(one => one.line > start.line && one.level <= start.level)
  return lines.slice(start.line + 1, next?.line).join('\n')
}

/**
 * Returns the code blocks of a section, in order. It omits the `console` blocks, which show output and
 * which transcripts.ts runs.
 */
export function codeBlocks(page: string, heading: string): string[] {
  return [...section(page, heading).matchAll(/^```(\w*)\n([\s\S]*?)^```$/gm)]
    .filter(([, language]) => language !== 'console')
    .map(([, , code]) => code!)
}
