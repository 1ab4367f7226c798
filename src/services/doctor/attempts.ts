// Tries the operations that a peer depends on. Settings alone do not show whether they work: a
// seccomp filter, a device cgroup, a read-only mount or a firewall can forbid any of them. Each
// attempt yields the reason for its failure, or null.

import { execFile } from 'node:child_process'
import { mkdir, mkdtemp, rm, writeFile } from 'node:fs/promises'
import { createConnection } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { sleep } from '../../common/clock.ts'
import { dataProgram } from '../../common/data-program.ts'
import { parseHostPort } from '../../common/host-port.ts'
import { exists } from '../../common/os/exists.ts'
import { isUblkLoaded, whyUblkFails } from '../../common/ublk-probe.ts'
import type { DataConfig } from '../../data/protocol.ts'
import type { ClusterState } from '../../data/state.ts'
import { isTrusted } from '../../state/grants.ts'
import { nearestExisting } from './machine.ts'

const run = promisify(execFile)
const startTimeoutMs = 25_000
const pollMs = 20
const connectTimeoutMs = 2_000
/** The exit code of a data process that cannot use io_uring (`runtime/src/run.rs`). */
const exitNoIoUring = 69

/**
 * The results of the operations that `shoal doctor` tries on this machine: for each, why it failed,
 * or null if it succeeded.
 */
export interface Attempts {
  /**
   * Why a trial start of a data process failed, or null. The data process cannot run without
   * io_uring.
   */
  ioUring: StartFailure | null
  /**
   * Why a ublk device cannot be started, or null if it can. It is also null if the driver is not
   * loaded, since loading it would change the machine.
   */
  ublk: string | null
  directory: string | null
  /** What a confined data process has attempted, or why that could not be checked. */
  confinement: ConfinementAttempt[] | string
}

/** An operation that the confinement forbids, as `shoal-data --check` reports it. */
export interface ConfinementAttempt {
  layer: string
  operation: string
  is_refused: boolean
}

/** Why a data process did not start. */
export interface StartFailure {
  why: string
  /** True if io_uring itself was refused, and false for any other cause. */
  isRefused: boolean
}

/** A peer's service that accepts no connection at any of its addresses. */
export interface FailedLink {
  peer: string
  role: string
  why: string
}

/** Tries the operations on this machine. The peer directory `dir` need not exist yet. */
export async function tryMachine(dir: string): Promise<Attempts> {
  const [ioUring, ublk, directory, confinement] = await Promise.all([
    startDataProcess().catch((thrown: Error) => ({ why: thrown.message, isRefused: false })),
    isUblkLoaded() ? whyUblkFails() : null,
    reasonOf(nearestExisting(dir).then(writeDurably)),
    tryConfinement().catch(({ stderr, message }) => stderr?.trim().split('\n').at(-1) || message),
  ])
  return { ioUring, ublk, directory, confinement }
}

/** Connects to the data and gossip addresses of every trusted peer that is not known to be down. */
export async function tryLinks(state: ClusterState): Promise<FailedLink[]> {
  const peers = state.peers
    .filter(isTrusted)
    .filter(peer => peer.state !== 'down' && peer.state !== 'out')
  const attempts = peers.flatMap(({ name, addresses }) =>
    [...Map.groupBy(addresses, one => one.role)].map(async ([role, all]) => {
      const reasons = await Promise.all(all.map(one => reasonOf(connect(one.address))))
      return reasons.includes(null) ? [] : [{ peer: name, role, why: reasons.join('; ') }]
    }),
  )
  return (await Promise.all(attempts)).flat()
}

function reasonOf(attempt: Promise<void>): Promise<string | null> {
  return attempt.then(
    () => null,
    (thrown: Error) => thrown.message,
  )
}

/**
 * Starts a data process without disks in a scratch directory. It sets up its rings before it creates
 * its control socket.
 */
async function startDataProcess(): Promise<StartFailure | null> {
  const dir = await mkdtemp(join(tmpdir(), 'shoal-doctor-'))
  const config = scratchConfig(dir)
  try {
    await writeFile(join(dir, 'data.json'), JSON.stringify(config))
    const args = [join(dir, 'data.json')]
    const running = run(dataProgram, args, { timeout: startTimeoutMs, killSignal: 'SIGKILL' })
    let failure: StartFailure | undefined
    const ended = running.then(
      () => ({ why: 'it exited', isRefused: false }),
      ({ stderr, signal, code, message }) => ({
        why: stderr?.trim().split('\n').at(-1) || (signal ? `it was killed by ${signal}` : message),
        isRefused: code === exitNoIoUring || signal === 'SIGSYS',
      }),
    )
    ended.then(reason => {
      failure = reason
    })
    while (failure === undefined && !(await exists(config.control_socket))) await sleep(pollMs)
    if (failure !== undefined) return failure
    running.child.kill('SIGKILL')
    await ended
    return null
  } finally {
    await rm(dir, { recursive: true })
  }
}

async function tryConfinement(): Promise<ConfinementAttempt[]> {
  const dir = await mkdtemp(join(tmpdir(), 'shoal-doctor-'))
  try {
    const path = join(dir, 'data.json')
    const config = scratchConfig(join(dir, 'peer'))
    await mkdir(config.dir)
    await writeFile(path, JSON.stringify(config))
    const options = { timeout: startTimeoutMs, killSignal: 'SIGKILL' } as const
    return JSON.parse((await run(dataProgram, ['--check', path], options)).stdout)
  } finally {
    await rm(dir, { recursive: true })
  }
}

function scratchConfig(dir: string): DataConfig {
  return {
    dir,
    control_socket: join(dir, 'data.sock'),
    nbd_socket: join(dir, 'nbd.sock'),
    nbd_socket_mode: 0o600,
    device_dir: join(dir, 'devices'),
    listen: '0.0.0.0:0',
    seek: [],
    io_threads: 1,
    link_threads: 0,
    lanes: 0,
    poll_us: 0,
    memory_budget_bytes: null,
    lease_ms: 2_000,
    clock_may_stop: false,
  }
}

async function writeDurably(dir: string): Promise<void> {
  const scratch = await mkdtemp(join(dir, '.shoal-doctor-'))
  try {
    await writeFile(join(scratch, 'probe'), Buffer.alloc(4096), { flush: true })
  } finally {
    await rm(scratch, { recursive: true })
  }
}

function connect(address: string): Promise<void> {
  return new Promise((resolve, reject) => {
    const { host = '', port = 0 } = parseHostPort(address) ?? {}
    const socket = createConnection({ host, port, timeout: connectTimeoutMs })
    const end = (why?: string) => {
      socket.destroy()
      if (why === undefined) resolve()
      else reject(new Error(`${address}: ${why}`))
    }
    socket.once('connect', () => end())
    socket.once('timeout', () => end(`no answer within ${connectTimeoutMs / 1000} s`))
    socket.once('error', (error: NodeJS.ErrnoException) => end(error.code ?? error.message))
  })
}
