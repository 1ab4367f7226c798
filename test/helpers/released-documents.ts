// Reads the documents of an earlier release from git, and finds the `shoal` commands that they show.
import { execFileSync } from 'node:child_process'
import { packageRoot } from '../../src/common/version.ts'

/** A file of a release. `path` is relative to the repository. */
export interface Page {
  path: string
  text: string
}

/** A command in a document. `words` follow "shoal", and have no quotes or redirections. */
export interface Example {
  path: string
  words: string[]
}

function git(...args: string[]): string {
  return execFileSync('git', args, { cwd: packageRoot, encoding: 'utf8', maxBuffer: 2 ** 26 })
}

/** Returns the files at and below `paths` in `commit`. The escapes of man pages are removed. */
export function readPages(commit: string, ...paths: string[]): Page[] {
  const files = git('ls-tree', '-r', '--name-only', commit, ...paths).trim()
  return files.split('\n').map(path => {
    const text = git('show', `${commit}:${path}`)
    return { path, text: path.startsWith('man/') ? text.replace(/\\&|\\(?=-)/g, '') : text }
  })
}

/** Returns the content of the page's code blocks in `language`. */
export function blocksOf({ text }: Page, language: string): string[] {
  return [...text.matchAll(/^ *```(\w*)\n([\s\S]*?)^ *```$/gm)]
    .filter(block => block[1] === language)
    .map(block => block[2]!)
}

/** Returns the lines that a reader is meant to type, with their continuations joined. */
function scriptLines(page: Page): string[] {
  const linesOf = (blocks: string[]) => blocks.join('\n').replace(/\\\n/g, ' ').split('\n')
  if (page.path.startsWith('man/'))
    return linesOf(page.text.match(/^\.Bd -literal[\s\S]*?^\.Ed/gm) ?? [])
  const prose = page.text.replace(/^ *```[\s\S]*?^ *```$/gm, '')
  const indented = linesOf([prose]).filter(line => /^ {4,}[^`]*$/.test(line))
  const prompted = linesOf(blocksOf(page, 'console')).flatMap(
    line => /^ *\w*\$ (.*)/.exec(line)?.[1] ?? [],
  )
  return [...linesOf(blocksOf(page, 'sh')), ...indented, ...prompted]
}

/** "shoal" at the start of a command, or behind `ssh HOST`, and the words up to the command's end. */
const invocation =
  /(?:^|[|;(]|&&|ssh \w+) *(?:bin\/)?shoal((?: +(?:"[^"]*"|'[^']*'|[^\s|;&<>()#])+)+)/g

function invocationsIn(path: string, line: string): Example[] {
  // The number of a redirected file descriptor is no argument.
  return [...line.replace(/ \d(?=>)/g, ' ').matchAll(invocation)].map(([, rest]) => {
    const words = rest!.match(/(?:"[^"]*"|'[^']*'|\S)+/g)!
    return { path, words: words.map(word => word.replace(/["']/g, '')) }
  })
}

/** Returns the complete commands of a page: those of its code blocks, or of a man page's examples. */
export function examplesOf(page: Page): Example[] {
  return scriptLines(page).flatMap(line => invocationsIn(page.path, line))
}

/**
 * Returns the commands that a page names in its sentences, which may lack arguments. For the man page of
 * a command, it returns that command with all of its flags.
 */
export function mentionsOf({ path, text }: Page): Example[] {
  const spans = [...text.matchAll(/`(shoal [^`\n]+)`/g)].map(([, span]) => span!)
  const command = /^\.Nm "(shoal .+)"$/m.exec(text)?.[1]
  const flags = [...text.matchAll(/\bFl ([\w-]+)/g)].map(([, flag]) => `-${flag}`)
  if (command) spans.push([command, ...new Set(flags)].join(' '))
  return spans.flatMap(span => invocationsIn(path, span))
}
