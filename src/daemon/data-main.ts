// Entry point of the data process, called by `bin/data.js`. It loads the native addon and almost
// nothing else, so that the process starts quickly and stays small.
import { readFileSync } from 'node:fs'
import { native } from '../native.ts'

const shutdownTimeoutMs = 5_000

/**
 * Runs the data plane with the configuration file at `configPath`, then exits the process. SIGTERM
 * starts a clean shutdown instead of Node's default immediate exit.
 */
export async function runDataProcess(configPath: string): Promise<void> {
  const { runData, leave } = native()
  const config = readFileSync(configPath, 'utf8')
  process.on('SIGTERM', () => {
    requestShutdown(JSON.parse(config).control_socket).catch(() => leave(1))
  })
  leave(await runData(config))
}

/**
 * Requests a clean shutdown through the control socket, which releases the heads and the lease. A
 * service manager may signal all processes of a peer at once, so the control process cannot be
 * relied on for this. The client is imported lazily to keep startup fast.
 */
async function requestShutdown(socketPath: string): Promise<void> {
  const { DataClient } = await import('../data/client.ts')
  const { systemClock: clock } = await import('../common/clock.ts')
  const ignore = () => undefined
  const { client } = await DataClient.connect({
    socketPath,
    clock,
    onEvent: ignore,
    onClose: ignore,
  })
  await client.request('shutdown', { deadline_ms: shutdownTimeoutMs })
}
