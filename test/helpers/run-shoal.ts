// Runs bin/shoal in a child process and captures its output.
import { spawn } from 'node:child_process'
import { join } from 'node:path'
import { hangGuardMs } from './hang-guard.ts'

/** The absolute path of the CLI. */
export const shoalPath = join(import.meta.dirname, '../../bin/shoal')

/** The outcome of a command. `code` is null if a signal ended it. */
export interface CommandResult {
  code: number | null
  stdout: string
  stderr: string
}

/** Additional environment variables, a timeout and input for a command. */
export interface RunOptions {
  env?: Record<string, string>
  limitMs?: number
  /** The text to send to standard input. */
  input?: string
  /** The path of another build's CLI. */
  program?: string | undefined
}

// Tests fail the same peer repeatedly, which would raise its resync backoff to minutes.
process.env.SHOAL_RECONCILE_RESYNC_BACKOFF_MAX ??= '5s'

/** Runs `shoal` with `args`. A non-zero exit code is returned, not thrown. */
export function runShoal(args: string[], options: RunOptions = {}): Promise<CommandResult> {
  const child = spawn(options.program ?? shoalPath, args, {
    stdio: ['pipe', 'pipe', 'pipe'],
    env: { ...process.env, NO_COLOR: '1', ...options.env },
    timeout: options.limitMs ?? hangGuardMs,
    killSignal: 'SIGKILL',
  })
  child.stdin.on('error', () => undefined)
  child.stdin.end(options.input)
  let stdout = ''
  let stderr = ''
  child.stdout.on('data', chunk => {
    stdout += chunk
  })
  child.stderr.on('data', chunk => {
    stderr += chunk
  })
  return new Promise((resolve, reject) => {
    child.on('error', reject)
    child.on('close', code => resolve({ code, stdout, stderr }))
  })
}
