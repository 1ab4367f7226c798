// Finds the links and citations that lead to no file, or to no heading in that file, for the tidy test.
import { existsSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { headingsOf } from '../helpers/guide.ts'
import { root, type SourceFile } from './sources.ts'

/** Returns the anchors that GitHub and mdBook give to the headings of a document. */
function anchorsOf(file: SourceFile): string[] {
  const seen = new Map<string, number>()
  return headingsOf(file.lines).map(({ title }) => {
    const text = title.replace(/\]\(.*?\)/g, '').toLowerCase()
    const anchor = text.replace(/[^\w -]/g, '').replaceAll(' ', '-')
    const earlier = seen.get(anchor) ?? 0
    seen.set(anchor, earlier + 1)
    return earlier === 0 ? anchor : `${anchor}-${earlier}`
  })
}

/** Returns one message for each broken link in `documents`, which must be all Markdown files. */
export function brokenLinks(documents: SourceFile[]): string[] {
  const anchors = new Map(documents.map(file => [file.path, anchorsOf(file)]))
  const exists = (path: string, anchor?: string) =>
    anchor && anchors.has(path) ? anchors.get(path)!.includes(anchor) : existsSync(join(root, path))
  return documents.flatMap(file =>
    [...file.text.matchAll(/\]\((?!\w+:)([^)#\s]*)(?:#([^)\s]+))?\)/g)]
      .filter(([, to, anchor]) => !exists(to ? join(dirname(file.path), to) : file.path, anchor))
      .map(([link]) => `${file.path} links to ${link.slice(2, -1)}`),
  )
}

/** Returns one message for each path of a document that `sources` cite, and that does not exist. */
export function brokenCitations(sources: SourceFile[]): string[] {
  return sources.flatMap(file =>
    (file.text.match(/\bdocs\/[\w/-]+\.md\b/g) ?? [])
      .filter(path => !existsSync(join(root, path)))
      .map(path => `${file.path} cites ${path}`),
  )
}
