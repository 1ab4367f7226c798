// Compares the results of a conformance suite with the cases that are known to fail.
/** Whether each case that ran has passed, by its name. */
export type Results = Map<string, boolean>

/** The names of the cases that fail, by their cause. A name that ends in `?` may also pass. */
export type ExpectedFailures = Record<string, string[]>

/** Returns a line for each case that failed unexpectedly, and for each listed one that did not fail. */
export function surprises(results: Results, expected: ExpectedFailures): string[] {
  const listed = Object.values(expected).flat()
  const failed = [...results].filter(([, hasPassed]) => !hasPassed).map(([name]) => name)
  const isListed = (name: string) => listed.includes(name) || listed.includes(`${name}?`)
  console.log(`${results.size - failed.length} of ${results.size} cases passed`)
  return [
    ...failed.filter(name => !isListed(name)).map(name => `failed: ${name}`),
    ...listed
      .filter(name => !name.endsWith('?') && !failed.includes(name))
      .map(name => `no longer fails: ${name}`),
  ]
}
