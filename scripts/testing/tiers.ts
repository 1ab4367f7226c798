// The three test tiers and the rules that assign tests to them. CONTRIBUTING.md gives each tier's
// time budget.

const tiers = ['fast', 'standard', 'long'] as const

/** `npm run test:fast`, `npm test` or `npm run test:long`. Each tier contains the ones before it. */
export type Tier = (typeof tiers)[number]

/** Whether a run of tier `running` includes the tests of tier `other`. */
export function includesTier(running: Tier, other: Tier): boolean {
  return tiers.indexOf(running) >= tiers.indexOf(other)
}

/** Whether a run of `tier` includes this file, given that it includes the file's stage. */
export function includesFile(tier: Tier, path: string): boolean {
  return path.endsWith('.test.ts') && (tier === 'long' || !path.endsWith('.long.test.ts'))
}

/** Crates that the fast tier builds and lints, but does not test. */
const slowCrates = ['sim']

/** Rust tests that the fast tier leaves out, as substrings of their paths, by crate. */
const slowRustTests: Record<string, string[]> = {}

/**
 * Returns the arguments that restrict a crate's test programs to `tier`, or null if the tier has
 * none of the crate's tests.
 */
export function rustTestArgs(tier: Tier, crate: string): string[] | null {
  if (tier !== 'fast') return []
  if (slowCrates.includes(crate)) return null
  return (slowRustTests[crate] ?? []).flatMap(pattern => ['--skip', pattern])
}
