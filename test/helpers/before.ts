// Registers the setup of a uvu suite. If setup throws, uvu fails every test of the suite without
// printing the error, so this wrapper prints it.
import type { Test } from 'uvu'

/** Runs `prepare` once before the tests of `suite`, and prints what it throws. */
export function before<T>(suite: Test<T>, prepare: (context: T) => Promise<unknown> | unknown) {
  suite.before(async context => {
    try {
      await prepare(context as T)
    } catch (thrown) {
      console.error(thrown)
      throw thrown
    }
  })
}
