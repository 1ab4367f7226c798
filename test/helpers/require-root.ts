import { skipExitCode } from '../../scripts/testing/uvu-file.ts'

/** Ends a test file that cannot run without root, before it makes anything; `what` needs it. */
export function needRoot(what: string): void {
  if (process.getuid?.() === 0) return
  console.log(`${what} needs root`)
  process.exit(skipExitCode)
}
