// Provides the environment of scripts/with-clippy, in which every build of cargo's dev profile runs.
import { execFileSync } from 'node:child_process'
import { join } from 'node:path'

/**
 * Returns the environment in which cargo lints the workspace's crates and fails on any warning.
 * @throws If the clippy component is not installed.
 */
export function clippyEnv(): NodeJS.ProcessEnv {
  const script = join(import.meta.dirname, '../with-clippy')
  const entries = execFileSync(script, ['env', '-0'], { encoding: 'utf8' }).split('\0')
  return Object.fromEntries(entries.slice(0, -1).map(entry => entry.split(/=(.*)/s)))
}
