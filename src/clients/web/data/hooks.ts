// The hooks through which components read the cluster and change it.
import { createContext } from 'preact'
import { useContext, useEffect, useRef, useState } from 'preact/hooks'
import type { Reply } from '../../../api/contract.ts'
import type { EndpointName } from '../../../api/endpoints.ts'
import { ShoalError } from '../../../common/errors.ts'
import type { Request } from './client.ts'
import { refreshMs, type Session } from './session.ts'

/** Provides the session to all pages. */
export const SessionContext = createContext<Session | null>(null)

/** The interval for queries that make the peer measure volumes on other peers. */
export const slowRefreshMs = 10_000

const cachedMax = 100
/** The greatest age of a cached reply that is shown, and the longest wait for a refresh. */
const freshMs = 5_000
/**
 * The delay before a query is repeated after its input has changed, so that typing a search sends
 * only one request.
 */
const inputDelayMs = 120

/** Returns the session, and renders the component again whenever its data changes. */
export function useSession(): Session {
  const session = useContext(SessionContext)!
  const [, setVersion] = useState(0)
  useEffect(() => {
    const unmounted = new AbortController()
    session.onChange(() => setVersion(version => version + 1), unmounted.signal)
    return () => unmounted.abort()
  }, [session])
  return session
}

/** The latest reply to a query, and the error of its latest attempt. Both can be set. */
export interface Query<T> {
  data: T | undefined
  error: unknown
}

/**
 * Keeps the reply of a GET endpoint current. After `input` changes, the old reply stays until the next.
 * A change of `cause` repeats the query at once. While `input` is null, nothing is requested.
 */
export function useQuery<K extends EndpointName>(
  name: K,
  input: Request<K> | null = {},
  intervalMs = refreshMs,
  cause = '',
): Query<Reply<K>> {
  const session = useContext(SessionContext)!
  const hasStarted = useRef(false)
  const key = JSON.stringify([name, input])
  const [query, setQuery] = useState<Query<Reply<K>>>(() => {
    const cached = session.cache.get(key)
    const isFresh = cached && Date.now() - cached.readMs < freshMs
    return { data: isFresh ? (cached.data as Reply<K>) : undefined, error: null }
  })
  const hasData = useRef(false)
  hasData.current = query.data !== undefined
  useEffect(() => {
    if (input === null) return undefined
    const unmounted = new AbortController()
    // A page that asks a certain peer reports the silence of that peer itself.
    const mark = (isLate: boolean) =>
      session.markOutdated(
        unmounted,
        isLate && hasData.current && !input.peer && !unmounted.signal.aborted,
      )
    let isSilent = false
    const refresh = async () => {
      isSilent = false
      const late = setTimeout(() => mark(true), freshMs)
      try {
        const data = await session.client.call(name, input)
        session.cache.delete(key)
        session.cache.set(key, { data, readMs: Date.now() })
        if (session.cache.size > cachedMax) session.cache.delete(session.cache.keys().next().value!)
        if (!unmounted.signal.aborted) setQuery({ data, error: null })
        mark(false)
      } catch (error) {
        isSilent = error instanceof ShoalError && error.code === 'unreachable'
        if (!unmounted.signal.aborted) setQuery(({ data }) => ({ data, error }))
        mark(!(error instanceof ShoalError && error.code === 'not_found'))
      }
      clearTimeout(late)
    }
    // One lost request must not leave an error on the page for minutes.
    const intervalOf = () => (isSilent ? Math.min(intervalMs, slowRefreshMs) : intervalMs)
    const start = () => session.repeat(refresh, intervalOf, unmounted.signal)
    const timer = setTimeout(start, hasStarted.current ? inputDelayMs : 0)
    hasStarted.current = true
    return () => {
      clearTimeout(timer)
      unmounted.abort()
      mark(false)
    }
  }, [session, key, cause])
  return query
}

/** Returns the reply of a query for one object, unless that object no longer exists. */
export function foundData<T>({ data, error }: Query<T>): T | undefined {
  return error instanceof ShoalError && error.code === 'not_found' ? undefined : data
}

/** Returns whether the window has the width of a phone, at which tables omit their `wide` columns. */
export function useNarrow(): boolean {
  const [media] = useState(() => matchMedia('(width < 760px)'))
  const [isNarrow, setNarrow] = useState(media.matches)
  useEffect(() => {
    const unmounted = new AbortController()
    media.addEventListener('change', () => setNarrow(media.matches), { signal: unmounted.signal })
    return () => unmounted.abort()
  }, [media])
  return isNarrow
}

/** Provides the cluster's status, which the shell keeps current, to all pages. */
export const StatusContext = createContext<Reply<'status.show'> | null>(null)

/** Returns the cluster's status. The shell renders no page before it has one. */
export function useStatus(): Reply<'status.show'> {
  return useContext(StatusContext)!
}

/** Tracks an action that the operator starts. `run` ignores a second start while one is pending. */
export function useAction(initialError: unknown = null) {
  const [isBusy, setBusy] = useState(false)
  const [error, setError] = useState(initialError)
  const run = async (action: () => Promise<unknown>) => {
    if (isBusy) return
    setBusy(true)
    setError(null)
    await action().catch(setError)
    setBusy(false)
  }
  return { isBusy, error, run }
}
