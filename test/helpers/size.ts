// Selects the size of a long test. The gate runs a test that imports this module in its short form, by
// setting TEST_SIZE=short. The full run, and a file that is started by hand, have the full size.

/** Whether this is the short form. */
export const isShortForm = process.env.TEST_SIZE === 'short'

/** Returns `short` in the short form, and `full` otherwise. */
export function sized<T>(short: T, full: T): T {
  return isShortForm ? short : full
}

/**
 * Returns all `cases`, or in the short form one in every `step`. In a matrix, pass the number of the row
 * as `first`. Any `step` consecutive rows then have each case once.
 */
export function sampled<T>(cases: readonly T[], step: number, first = 0): T[] {
  return cases.filter((_, index) => !isShortForm || index % step === first % step)
}
