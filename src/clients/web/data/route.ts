// The URL's fragment, such as `#/volumes?match=db&sort=used`. Its path selects the page, and its
// parameters hold the page's filters, so that they survive Back, a reload and a new sign-in.
import { useEffect, useState } from 'preact/hooks'

/** The latest fragment of each page, by its path. */
const lastAddresses = new Map<string, string>()

function parse(): { path: string; parameters: URLSearchParams } {
  const [path = '', query] = location.hash.slice(2).split('?')
  return { path, parameters: new URLSearchParams(query) }
}

/** Returns the current fragment, and renders the component again whenever it changes. */
export function useRoute(): ReturnType<typeof parse> {
  const [, setHash] = useState(location.hash)
  useEffect(() => {
    const update = () => setHash(location.hash)
    addEventListener('hashchange', update)
    update()
    return () => removeEventListener('hashchange', update)
  }, [])
  const route = parse()
  lastAddresses.set(route.path, location.hash)
  return route
}

/** Returns the address of the page at `path`, with the filters that it had last. */
export function lastAddressOf(path: string): string {
  return lastAddresses.get(path) ?? `#/${path}`
}

/**
 * Changes parameters without adding to the browser's history. An empty value removes one. Any
 * change returns to the first page of a table, unless it sets `page`.
 */
export function setParameters(changes: Record<string, string>): void {
  const { path, parameters } = parse()
  for (const [name, value] of Object.entries({ page: '', ...changes })) {
    if (value === '') parameters.delete(name)
    else parameters.set(name, value)
  }
  history.replaceState(null, '', `#/${path}${parameters.size > 0 ? `?${parameters}` : ''}`)
  dispatchEvent(new Event('hashchange'))
}

/** Returns a parameter, which is empty if it is absent, and the function that sets it. */
export function useParameter(name: string): [string, (value: string) => void] {
  return [useRoute().parameters.get(name) ?? '', value => setParameters({ [name]: value })]
}
