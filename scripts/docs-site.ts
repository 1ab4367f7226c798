// Arranges the documents as the source of an mdBook in DIR. scripts/docs calls it.
// The documents are written to be read in the repository, so this derives the table of contents and the
// list of cluster commands, and redirects the links that leave the site.
// Usage: docs-site.ts DIR
import { cpSync, existsSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { dirname, join, relative } from 'node:path'
import { packageRoot } from '../src/common/version.ts'
import { commandsPage, commandTablePath } from './reference/cluster-commands.ts'

const out = process.argv[2]!
const sourceUrl = process.env.SHOAL_SOURCE_URL ?? `file://${packageRoot}`
const read = (path: string) => readFileSync(join(packageRoot, path), 'utf8')
const linkTarget = /(?<=\]\()(?!\w+:|#)[^)#\s]+/g

const files = readdirSync(join(packageRoot, 'docs'), { recursive: true, withFileTypes: true })
  .filter(entry => entry.isFile())
  .map(entry => relative(packageRoot, join(entry.parentPath, entry.name)))
  .sort()
const documents = files.filter(path => path.endsWith('.md'))

const pages = new Map(
  ['README.md', 'SECURITY.md', 'CHANGELOG.md', 'CONTRIBUTING.md', ...documents].map(path => [
    path,
    read(path),
  ]),
)
/** The page that stands for the table of commands, in the site alone. */
const commandsPath = join('docs/internals/formats', 'meta-commands.md')
pages.set(commandsPath, commandsPage())

const pagesIn = (dir: string) => [...pages.keys()].filter(path => dirname(path) === dir).sort()
const titleOf = (path: string) => /^# (.+)/m.exec(pages.get(path)!)![1]!

/** mdBook renames a README to the index of its folder, but does not change the links to it. */
const siteName = (path: string) => path.replace(/README\.md$/, 'index.md')

function redirect(page: string, target: string): string {
  const path = join(dirname(page), target).replace(/\/$/, '')
  if (path === commandTablePath) return relative(dirname(page), commandsPath)
  const inSite = [path, `${path}/README.md`].find(one => pages.has(one) || files.includes(one))
  if (inSite) return relative(dirname(page), siteName(inSite))
  if (existsSync(join(packageRoot, path))) return `${sourceUrl}/${path}`
  throw new Error(`${page} links to ${target}, which does not exist`)
}

function contents(): string {
  const listed = new Set<string>()
  const entries = (depth: number, paths: string[]) =>
    paths
      .filter(path => !listed.has(path) && listed.add(path))
      .map(path => `${'  '.repeat(depth)}- [${titleOf(path)}](${siteName(path)})`)
  const guide = 'docs/operating/README.md'
  // In the guide's table, a row names one page, and begins a part of the site if it names a task.
  const rows = [...pages.get(guide)!.matchAll(/^\|([^|]*)\| \[.*?\]\((.*?)\)/gm)]
  const byTask = () =>
    rows.flatMap(([, task, page]) => [
      ...(task!.trim() ? [`# ${task!.trim()}`] : []),
      ...entries(0, [join(dirname(guide), page!)]),
    ])
  const internals = (path: string) => [
    ...entries(1, [path]),
    ...entries(2, pagesIn(path.replace(/\.md$/, ''))),
  ]
  const lines = [
    '# Summary',
    ...entries(0, ['README.md', guide]),
    ...byTask(),
    '# Reference',
    ...entries(0, [
      ...pagesIn('docs/reference'),
      'docs/GLOSSARY.md',
      'SECURITY.md',
      'CHANGELOG.md',
    ]),
    '# Developing',
    ...entries(0, ['CONTRIBUTING.md', ...pagesIn('docs'), 'docs/internals/README.md']),
    ...pagesIn('docs/internals').flatMap(internals),
    ...entries(0, [...pages.keys()]),
  ]
  return `${lines.join('\n').replace(/^# .*/gm, '\n$&\n')}\n`
}

function write(path: string, text: string): void {
  mkdirSync(dirname(join(out, path)), { recursive: true })
  writeFileSync(join(out, path), text)
}

for (const path of files.filter(one => !pages.has(one)))
  cpSync(join(packageRoot, path), join(out, 'src', path))
for (const [path, text] of pages)
  write(
    `src/${siteName(path)}`,
    text.replace(linkTarget, target => redirect(path, target)),
  )
write('src/SUMMARY.md', contents())
// The default width cuts off the tables and the output of commands.
write('wide.css', ':root { --content-max-width: 960px; }\n')
write(
  'book.toml',
  `[book]
title = "Shoal"

[build]
build-dir = "html"
create-missing = false

[output.html]
no-section-label = true
smart-punctuation = false
site-url = "${process.env.SHOAL_SITE_PATH ?? ''}/"
print.enable = false
fold.enable = true
additional-css = ["wide.css"]
`,
)
