// Orders the reasons of the cluster's health for the overview, which shows the worst one first.

/** The warnings that mean that data is at risk, most urgent first. They precede the other warnings. */
const urgentWarnings = [
  'zone_down',
  'peer_down',
  'disk_down',
  'degraded',
  'margin_lost',
  'disk_failing',
]

/** Returns the errors, then the warnings by urgency, and then the notices. */
export function worstFirst<Reason extends { code: string; severity: string }>(
  reasons: readonly Reason[],
): Reason[] {
  const rankOf = ({ severity, code }: Reason) => {
    if (severity !== 'warn') return severity === 'error' ? -1 : urgentWarnings.length + 1
    return urgentWarnings.includes(code) ? urgentWarnings.indexOf(code) : urgentWarnings.length
  }
  return reasons.toSorted((a, b) => rankOf(a) - rankOf(b))
}
