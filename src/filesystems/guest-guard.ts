// The program that freezes one guest through its agent, and thaws it again. It outlives the process that has
// started it (guest-freeze.ts): it thaws when its input closes or its time is up, and tries that for as long
// as the guest runs. Its argument is a `GuardOrder` as JSON, and each line of its output a `GuardReport`.
// It exits with 1 if the guest's process has ended before the thaw, as after a migration, and otherwise with 0.
import { execFile } from 'node:child_process'
import { randomInt } from 'node:crypto'
import { connect } from 'node:net'
import { promisify } from 'node:util'
import { sleep } from '../common/clock.ts'
import { isAlive } from '../common/os/process-identity.ts'
import type { AgentAddress, Guest } from './guests.ts'

/** The instructions for the process that freezes a guest. With a `limitMs` of 0, it only thaws. */
export interface GuardOrder {
  guest: Guest & { agent: AgentAddress }
  limitMs: number
}

/**
 * A message from the process that freezes a guest. `thawed` means that the guest had stayed frozen
 * until that process's input closed.
 */
export type GuardReport = 'frozen' | 'thawed' | { failure: string }

/**
 * The commands of a QEMU guest agent. Each method throws if the agent refuses or does not reply.
 * The numbers that they return count file systems.
 */
interface Agent {
  /** Succeeds only if the guest is not frozen, because another program's freeze must stay in place. */
  probe(): Promise<void>
  freeze(): Promise<number>
  thaw(): Promise<number>
}

const probeTimeoutMs = 5_000
const commandTimeoutMs = 60_000
const retryMs = 1_000
/** The largest reply that is accepted from a guest agent, because the guest is not trusted. */
const replyBytesMax = 65_536
/**
 * Matches the error of a guest agent in which a command is blocked, or is not built for its
 * operating system.
 */
const lacksCommand = /has been disabled|has not been found|not currently supported/

/**
 * Runs one command of QEMU's guest agent protocol on a connection of its own. The channel may hold the
 * remains of earlier exchanges, so the command is sent only after the agent has echoed a random number.
 */
async function execute(path: string, command: string, timeoutMs: number): Promise<unknown> {
  const socket = connect({ path, signal: AbortSignal.timeout(timeoutMs) })
  const send = (execute: string, values: object) =>
    socket.write(`${JSON.stringify({ execute, arguments: values })}\n`)
  const id = randomInt(2 ** 31)
  // This byte is invalid in JSON, and resets the agent's parser.
  socket.write(Buffer.of(0xff))
  send('guest-sync-delimited', { id })
  let received = ''
  let isSent = false
  for await (const chunk of socket.setEncoding('latin1')) {
    received += chunk
    if (received.length > replyBytesMax) break
    const echo = new RegExp(`"return": *${id}\\b.*\\n(?:(.*)\\n)?`).exec(received)
    if (echo && !isSent) send(command, {})
    isSent ||= echo !== null
    if (echo?.[1] === undefined) continue
    const reply = JSON.parse(echo[1])
    if (reply.error) throw new Error(String(reply.error.desc))
    return reply.return
  }
  throw new Error('its agent has sent no valid reply')
}

function socketAgent(path: string): Agent {
  return {
    async probe() {
      if ((await execute(path, 'guest-fsfreeze-status', probeTimeoutMs)) !== 'thawed')
        throw new Error('another program has frozen it')
    },
    freeze: async () => Number(await execute(path, 'guest-fsfreeze-freeze', commandTimeoutMs)),
    thaw: async () => Number(await execute(path, 'guest-fsfreeze-thaw', commandTimeoutMs)),
  }
}

function libvirtAgent(domain: string): Agent {
  const virsh = async (command: string, timeout: number) => {
    const args = ['--connect', 'qemu:///system', command, '--domain', domain]
    const options = { timeout, env: { ...process.env, LC_ALL: 'C' } }
    const { stdout } = await promisify(execFile)('virsh', args, options)
    return Number(/\d+/.exec(stdout)?.[0])
  }
  return {
    // An agent refuses to report the time while its guest is frozen. Asking for that state directly would
    // make libvirt mark the domain as tainted.
    probe: async () => void (await virsh('domtime', 2 * probeTimeoutMs)),
    // libvirt would continue a freeze whose client has gone, and the thaw could then overtake it.
    freeze: () => virsh('domfsfreeze', 0),
    thaw: () => virsh('domfsthaw', commandTimeoutMs),
  }
}

function report(what: GuardReport): void {
  process.stdout.write(`${JSON.stringify(what)}\n`)
}

function reportFailure(thrown: unknown): void {
  const { name, message, stderr } = thrown as Error & { stderr?: string }
  report({
    failure: name === 'AbortError' ? 'its agent does not reply' : stderr?.trim() || message,
  })
}

/** Keeps the guest frozen until the input closes. Throws if that is not possible. */
async function hold(agent: Agent, released: Promise<unknown>, limitMs: number): Promise<void> {
  const expired = sleep(limitMs).then(() => 'expired')
  if (!((await agent.freeze()) > 0)) throw new Error('it has no file system that can be frozen')
  report('frozen')
  if ((await Promise.race([released, expired])) === 'expired')
    throw new Error('the freeze reached its time limit')
}

async function guard({ guest, limitMs }: GuardOrder): Promise<void> {
  const released = new Promise(resolve => process.stdin.on('close', resolve).resume())
  // The command line of the process has named the socket, so it is opened with that process's rights.
  if ('socket' in guest.agent && process.getuid!() === 0) {
    process.setgroups!([])
    process.setgid!(guest.gid)
    process.setuid!(guest.uid)
  }
  const agent =
    'socket' in guest.agent ? socketAgent(guest.agent.socket) : libvirtAgent(guest.agent.domain)
  if (limitMs > 0) {
    await agent.probe()
    // A freeze that has failed may still take effect, so the thaw follows in any case.
    await hold(agent, released, limitMs).catch(reportFailure)
  }
  while (isAlive(guest)) {
    try {
      const count = await agent.thaw()
      return report(count > 0 ? 'thawed' : { failure: 'it had been thawed early' })
    } catch (thrown) {
      // No repetition would succeed, and each snapshot would leave another guard behind.
      if (lacksCommand.test((thrown as Error).message)) throw thrown
      reportFailure(thrown)
      await sleep(retryMs)
    }
  }
  process.exitCode = 1
  throw new Error('its process has ended')
}

for (const signal of ['SIGHUP', 'SIGINT', 'SIGTERM']) process.on(signal, () => undefined)
process.stdout.on('error', () => undefined)
void guard(JSON.parse(process.argv[2]!))
  .catch(reportFailure)
  .finally(() => process.stdout.write('', () => process.exit()))
