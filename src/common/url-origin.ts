// Identifies the URL from which a volume was imported, for the label that records its origin.
import { createHash } from 'node:crypto'

/** Returns the value of that label. A signature in the query changes, and the path may hold a secret too. */
export function urlOrigin(url: string): string {
  const { origin = '', pathname = url } = URL.parse(url) ?? {}
  return `url:${createHash('sha256')
    .update(origin + pathname)
    .digest('hex')}`
}
