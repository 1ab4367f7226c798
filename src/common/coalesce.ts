// Lets concurrent callers share an expensive query, without giving any of them an outdated answer.

/**
 * Returns a function that runs one `query` at a time. All callers that arrive during a run share the
 * result or the error of the next one, which therefore starts after their call.
 */
export function coalesce<T>(query: () => Promise<T>): () => Promise<T> {
  let last: Promise<unknown> = Promise.resolve()
  let next: Promise<T> | undefined
  const start = () => {
    next = undefined
    return query()
  }
  return () => {
    next ??= last.then(start, start)
    last = next
    return next
  }
}
