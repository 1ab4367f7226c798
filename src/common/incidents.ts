// Groups the reasons of a status into incidents, so that the CLI, the console and the alerts show one
// failure as one finding. The daemon has decided which reason follows from which.

type Severity = 'ok' | 'warn' | 'error'

/** A reason of the status. `cause` is the index of the reason from which it follows. */
interface Linked {
  severity: Severity
  cause?: number | undefined
}

/** A cause with its consequences, the errors first. Its severity is the worst of theirs and its own. */
export type Incident<Reason> = Reason & { consequences: Reason[] }

/** Returns one incident for each reason that follows from no other. Pass all reasons, in their order. */
export function incidentsOf<Reason extends Linked>(reasons: readonly Reason[]): Incident<Reason>[] {
  const byCause = Map.groupBy(reasons, reason => reason.cause)
  return reasons.flatMap((reason, index) => {
    if (reason.cause !== undefined) return []
    const following = byCause.get(index) ?? []
    const errors = following.filter(one => one.severity === 'error')
    const consequences = [...errors, ...following.filter(one => one.severity !== 'error')]
    return [{ ...reason, severity: errors.length > 0 ? 'error' : reason.severity, consequences }]
  })
}
