// Words the failures that a policy tolerates, for the command line and the console.

/** The levels of failure domains, from the narrowest to the widest. */
export const domainLevels = ['disk', 'peer', 'rack', 'zone'] as const

/** A level of failure domains. */
export type DomainLevel = (typeof domainLevels)[number]

/** Formats the failures at `levels`, any one kind of which is tolerated: "2 disks, or 1 peer". */
export function formatTolerance(
  counts: Readonly<Record<DomainLevel, number>>,
  levels: readonly DomainLevel[],
): string {
  const parts = levels
    .filter(level => counts[level] > 0)
    .map(level => `${counts[level]} ${level}${counts[level] === 1 ? '' : 's'}`)
  return parts.join(', or ') || 'nothing'
}
