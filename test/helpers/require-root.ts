// Lets a test file skip itself when it does not run as root.
import { skipExitCode } from '../../scripts/testing/uvu-file.ts'

/**
 * Skips the test file unless it runs as root. Call it before any setup; `what` gives the reason.
 */
export function requireRoot(what: string): void {
  if (process.getuid?.() === 0) return
  console.log(`${what} needs root`)
  process.exit(skipExitCode)
}
