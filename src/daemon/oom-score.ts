// Keeps the daemon's protection from the OOM killer away from its children. They would inherit the
// `OOMScoreAdjust` of the unit, and the kernel would then kill guests instead of a runaway probe or fsck.
// Linux cannot reset the value at a fork, so the daemon gives it up for the moment of each spawn. The
// addon starts the data process, which sets its own value.
import { subscribe } from 'node:diagnostics_channel'
import { readFileSync, writeFileSync } from 'node:fs'

const path = '/proc/self/oom_score_adj'

/** Gives every later child of this process an OOM score adjustment of at least `ordinary`. */
export function unprotectChildren(ordinary = 0): void {
  const own = Number(readFileSync(path, 'utf8'))
  if (own >= ordinary) return
  subscribe('tracing:child_process.spawn:start', () => adjust(ordinary))
  subscribe('tracing:child_process.spawn:end', () => adjust(own))
  subscribe('tracing:child_process.spawn:error', () => adjust(own))
}

function adjust(value: number): void {
  try {
    writeFileSync(path, `${value}`)
  } catch {
    // A sandbox may forbid the change. An exception in a subscriber would end the daemon.
  }
}
