// Stops a daemon with a signal and checks that it shuts down cleanly. The demo life cycle test uses
// it for the outcome, and daemon-shutdown.timed.test.ts for the time that the exit takes.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import type { Readable } from 'node:stream'
import * as assert from 'uvu/assert'
import { isAlive, readPidFile } from '../../../src/common/os/process-identity.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import type { DemoCluster } from '../cluster/demo-cluster.ts'
import { shoalPath } from '../run-shoal.ts'

/**
 * Runs p3's daemon as a child process, sends it `signal`, and asserts that it exits with code 0 and
 * stops its data process. Then it starts p3 again.
 *
 * Returns the time between the daemon's last log message and its exit, in milliseconds.
 */
export async function expectCleanShutdown(
  demo: DemoCluster,
  signal: NodeJS.Signals,
): Promise<number> {
  await demo.act('stop', 'p3')
  const daemon = spawn(shoalPath, ['daemon', 'run', '--dir', demo.peer('p3').dir], {
    stdio: ['ignore', 'pipe', 'ignore'],
    // A service manager that is not listening must not delay the exit.
    env: { ...process.env, NOTIFY_SOCKET: join(demo.dir, 'no-listener') },
  })
  const exited = once(daemon, 'exit')
  const stopped = waitForLine(daemon.stdout, '"msg":"stopped"')
  await demo.waitHealthy()
  const data = readPidFile(peerPaths(demo.peer('p3').dir).dataPid)!
  daemon.kill(signal)
  await stopped
  const stoppedAt = performance.now()
  assert.equal(await exited, [0, null])
  const exitMs = performance.now() - stoppedAt
  assert.not(isAlive(data))
  await demo.act('start', 'p3')
  return exitMs
}

async function waitForLine(stream: Readable, text: string): Promise<void> {
  for await (const line of createInterface(stream)) if (line.includes(text)) return
  assert.unreachable(`the daemon exited without logging ${text}`)
}
