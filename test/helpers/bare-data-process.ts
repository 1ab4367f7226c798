// Starts a data process without a daemon, for the tests of the process itself and of its children.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import * as assert from 'uvu/assert'
import { poll, systemClock } from '../../src/common/clock.ts'
import { dataProgram } from '../../src/common/data-program.ts'
import { DataClient } from '../../src/data/client.ts'
import { dataConfig } from './fixtures/data-config.ts'
import { hangGuardMs } from './hang-guard.ts'

/**
 * Starts a data process for the peer directory `peerDir`, and creates a cluster on it. `prefix` is a
 * wrapper command. Returns a client, and the PIDs of the process, its broker and its cleanup process.
 */
export async function startBareDataProcess(
  configPath: string,
  peerDir: string,
  prefix: string[] = [],
) {
  const [program, ...args] = [...prefix, dataProgram, configPath]
  const child = spawn(program!, args, { stdio: ['ignore', 'ignore', 'pipe'] })
  let log = ''
  child.stderr.on('data', chunk => {
    log += chunk
  })
  const exited = once(child, 'close')
  const socketPath = dataConfig(peerDir).control_socket
  const init = { socketPath, clock: systemClock, onEvent: () => {}, onClose: () => {} }
  const connected = await poll(hangGuardMs, 20, () =>
    DataClient.connect(init).catch(() => undefined),
  )
  assert.ok(connected, log)
  const { client } = connected
  const addresses = [{ role: 'data' as const, address: '127.0.0.1:1' }]
  const domains = { rack: 'r', zone: 'z' }
  await client.request('cluster.init', { name: 'c', peer_name: 'p', addresses, domains })
  const pid = child.pid!
  const children = readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8')
  const [broker = 0, cleanup = 0] = children.trim().split(' ').map(Number)
  /** Kills a process, and returns the log once all three have closed it. */
  const kill = async (victim: number) => {
    client.close()
    process.kill(victim, 'SIGKILL')
    await exited
    return log
  }
  return { client, pid, broker, cleanup, kill }
}
