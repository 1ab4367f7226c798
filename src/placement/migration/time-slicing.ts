// Runs a long computation, written as a generator, either synchronously or in slices between
// event-loop iterations. A worker thread does not help here: copying the input to it takes longer
// than the computation.

/** Runs `work` to completion without yielding. */
export function runSync<T>(work: Generator<void, T>): T {
  for (;;) {
    const { done, value } = work.next()
    if (done === true) return value
  }
}

/** Yields to the event loop at every `yield` of `work`. Its input must not change meanwhile. */
export async function runTimeSliced<T>(work: Generator<void, T>): Promise<T> {
  for (;;) {
    const { done, value } = work.next()
    if (done === true) return value
    await new Promise(resolve => {
      setImmediate(resolve)
    })
  }
}
