// Works on several parts of one volume at once, and delivers the results in their order.

/**
 * Runs `work` for up to `width` items at a time, and yields each item with its result. A failure is thrown
 * when its item is reached, so the items before it still count. When the iteration ends early, it waits for
 * the work that has begun, and passes those results to `discard`.
 */
export async function* pipelined<T, R>(
  items: Iterable<T> | AsyncIterable<T>,
  width: number,
  work: (item: T) => Promise<R>,
  discard: (result: R) => void = () => undefined,
): AsyncGenerator<[T, R]> {
  const running: { item: T; result: Promise<R> }[] = []
  const oldest = async (): Promise<[T, R]> => {
    const { item, result } = running.shift()!
    return [item, await result]
  }
  try {
    for await (const item of items) {
      const result = work(item)
      // Until it is awaited, a rejection would count as unhandled.
      result.catch(() => undefined)
      running.push({ item, result })
      if (running.length === width) yield await oldest()
    }
    while (running.length > 0) yield await oldest()
  } finally {
    for (const { result } of running) await result.then(discard, () => undefined)
  }
}
