// Builds the linearizability checker, a Go program around Porcupine, on first use.
import { execFile } from 'node:child_process'
import { mkdirSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'

const run = promisify(execFile)
const source = join(import.meta.dirname, '../../test/tools/linearizability')

let built: Promise<string> | undefined

/** Returns the path of the executable. Rejects if `go build` fails. */
export function buildChecker(): Promise<string> {
  built ??= (async () => {
    const dir = join(tmpdir(), `shoal-test-tools-${process.getuid?.() ?? 0}`)
    mkdirSync(dir, { recursive: true, mode: 0o700 })
    const path = join(dir, 'linearizability')
    await run('go', ['build', '-buildvcs=false', '-o', path, '.'], { cwd: source })
    return path
  })()
  return built
}
