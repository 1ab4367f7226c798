// A problem as `shoal status` reports it. Each feature creates the findings about itself
// (docs/internals/health.md).

/** Severity of a finding. `ok` is a notice. The cluster's health is that of its worst finding. */
export type Health = 'ok' | 'warn' | 'error'

/**
 * A part of the cluster that a finding concerns, with its ID. A `machine` is the system disk and
 * the daemon of a peer, without its other disks. `leader` stands for the lack of a leader, and
 * `quorum` for the number of voters that may still fail.
 */
export type Subject = `${'peer' | 'machine' | 'disk' | 'policy'} ${number}` | 'leader' | 'quorum'

/** A problem with a stable code, a description, and the step to take next. */
export interface Finding {
  health: Health
  /** One of `healthCodes`. */
  code: string
  message: string
  next: string
  /** Shorter texts for the first lines of the status, if these are long or name several steps. */
  brief?: { message: string; next: string }
  /**
   * The parts of the cluster that this finding concerns. The status lists it under a more
   * fundamental finding about one of them.
   */
  about?: readonly Subject[]
  /**
   * Whether the maintenance of a peer explains this finding, in which case no alert is sent for it.
   * The status sets this field.
   */
  planned?: boolean
  /** Set by the status to the index of the finding from which this one follows. */
  cause?: number
}

/**
 * Keeps the first `count` findings of each code, and prefers errors. The last one that is kept counts
 * the others.
 */
export function firstOfEachCode(findings: readonly Finding[], count = 1): Finding[] {
  return [...Map.groupBy(findings, one => one.code).values()].flatMap(all => {
    if (all.length <= count) return all
    const same = all.toSorted((a, b) => Number(b.health === 'error') - Number(a.health === 'error'))
    const last = same[count - 1]!
    const message = `${last.message}; and ${same.length - count} more`
    return [...same.slice(0, count - 1), { ...last, message }]
  })
}
