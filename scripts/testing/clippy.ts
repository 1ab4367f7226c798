// Makes the test build run clippy in place of rustc. A separate `cargo clippy` would process the
// workspace and all of its dependencies a second time.
import { execFileSync } from 'node:child_process'
import { existsSync } from 'node:fs'
import { join } from 'node:path'

/**
 * Returns the environment in which cargo lints the workspace's crates and fails on any warning.
 * @throws If the clippy component is not installed.
 */
export function clippyEnv(): NodeJS.ProcessEnv {
  const root = execFileSync('rustc', ['--print', 'sysroot'], { encoding: 'utf8' }).trim()
  const driver = join(root, 'bin/clippy-driver')
  if (!existsSync(driver)) {
    throw new Error(`there is no ${driver}\nnext:  rustup component add clippy`)
  }
  // This is how `cargo clippy -- -D warnings` passes arguments to the driver.
  const args = ['-D', 'warnings'].map(arg => `${arg}__CLIPPY_HACKERY__`).join('')
  // CI builds incremental, so incremental state would only cost time.
  const incremental = process.env.CI ? { CARGO_INCREMENTAL: '0' } : {}
  return { ...process.env, ...incremental, RUSTC_WORKSPACE_WRAPPER: driver, CLIPPY_ARGS: args }
}
