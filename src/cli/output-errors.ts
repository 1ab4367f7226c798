// Decides what happens when a program cannot write its output. It drops the output and finishes its work,
// because a command that ended there would leave its changes half made.
import { exitCode } from '../common/exit-code.ts'

/**
 * Makes the process continue after a failed write to standard output or standard error. A closed pipe, as in
 * `shoal volume list | head`, leaves the exit code as it is. Any other loss of the result, as on a full disk,
 * turns a success into a failure.
 */
export function outliveOutput(): void {
  let isLost = false
  // oclif's listener throws.
  process.stdout.removeAllListeners('error')
  process.stdout.on('error', (error: NodeJS.ErrnoException) => {
    if (error.code === 'EPIPE' || isLost) return
    isLost = true
    const why = error.message.replace(/^E\w+: (.*), write$/, '$1')
    process.stderr.write(`error: cannot write the output: ${why}\n`)
    process.once('exit', () => {
      process.exitCode ||= exitCode.failed
    })
  })
  process.stderr.on('error', () => undefined)
}

/** Ends the process once its output cannot be written. It is for commands that only watch. */
export function endWithOutput(): void {
  process.stdout.once('error', () => process.exit())
}
