// Redirects what libp2p takes from Node.js to the gossip simulator: sockets, timers, clocks and random
// numbers. Each replacement applies only to code that runs in a simulated process.
import crypto from 'node:crypto'
import { syncBuiltinESMExports } from 'node:module'
import net from 'node:net'
import os from 'node:os'
import { AbstractStream } from '@libp2p/utils'
import { currentProcess } from '../world/scheduler.ts'
import { MachineProcess, SimServer } from './network.ts'

class Timer {
  cancel: () => void = () => undefined

  unref(): this {
    return this
  }
}

/** The DER prefixes of the raw keys of X25519, by their length. Both contain its object ID. */
const x25519 = { id: Buffer.from('06032b656e', 'hex'), publicBytes: 12, privateBytes: 16 }
const keyBytes = 32
const remembered = new Map<string, unknown>()
/** The valid signatures, with what they sign. */
const verified = new Map<string, { key: crypto.KeyObject; data: Buffer }>()
let isInstalled = false

/** Installs the replacements, and forgets the results that the previous simulation has cached. */
export function installSandbox(): void {
  remembered.clear()
  verified.clear()
  if (isInstalled) return
  isInstalled = true
  replaceTime()
  replaceNetwork()
  replaceCryptography()
  syncBuiltinESMExports()
}

function replaceTime(): void {
  const startTimer = (process: MachineProcess, ms: number, call: () => void) =>
    Object.assign(new Timer(), { cancel: process.after(ms, call) })
  replace(Date, 'now', process => process.nowMs())
  replace(performance, 'now', process => process.monotonicMs())
  replace(Math, 'random', process => process.random.fraction())
  replace(globalThis, 'setImmediate', (process, call: () => void) => startTimer(process, 0, call))
  replace(globalThis, 'setTimeout', (process, call: () => void, ms = 0) =>
    startTimer(process, ms, call),
  )
  replace(globalThis, 'setInterval', (process, call: () => void, ms: number) => {
    const repeat = () => {
      timer.cancel = process.after(ms, repeat)
      call()
    }
    const timer = startTimer(process, ms, repeat)
    return timer
  })
  for (const name of ['clearTimeout', 'clearInterval'] as const)
    replace(globalThis, name, (_, timer: Timer | undefined) => timer?.cancel())
  replace(AbortSignal, 'timeout', (process, ms: number) => {
    const controller = new AbortController()
    process.after(ms, () => controller.abort(timedOut))
    return controller.signal
  })
}

const timedOut = new DOMException('timed out', 'TimeoutError')

function replaceNetwork(): void {
  replace(net, 'connect', (process, { host }: { host: string }) =>
    process.network.connect(process, host),
  )
  replace(net, 'createServer', (process, _: unknown, onSocket: () => void) =>
    new SimServer(process).on('connection', onSocket),
  )
  replace(os, 'networkInterfaces', ({ machine }) => ({
    eth0: [machine.address, ...machine.furtherAddresses].map(address => ({
      address,
      family: 'IPv4',
    })),
  }))
  const muted = new WeakSet<AbstractStream>()
  const { send } = AbstractStream.prototype
  AbstractStream.prototype.send = function (data) {
    const process = currentProcess()
    const isDue = process instanceof MachineProcess && process.streamsToMute > 0
    if (isDue && this.protocol.startsWith('/meshsub/') && !muted.has(this)) {
      process.streamsToMute--
      muted.add(this)
    }
    return muted.has(this) || send.call(this, data)
  }
}

/**
 * Signatures and ciphers are real, but all peers share the results of verifying one record. The key
 * agreement of Noise is an exclusive or, because it would be half of the cost of a connection.
 */
function replaceCryptography(): void {
  replace(crypto, 'generateKeyPairSync', process => {
    const key = Buffer.from(process.random.hex(keyBytes), 'hex')
    const prefixed = (bytes: number) => Buffer.concat([Buffer.alloc(bytes), key])
    return { publicKey: prefixed(x25519.publicBytes), privateKey: prefixed(x25519.privateBytes) }
  })
  replace(crypto, 'diffieHellman', (_, keys: { publicKey: Buffer; privateKey: Buffer }) =>
    keys.publicKey.map((byte, at) => byte ^ keys.privateKey[at]!),
  )
  for (const name of ['createPublicKey', 'createPrivateKey'] as const) {
    const real = crypto[name] as (input: object) => object
    replace(crypto, name, (_, input: { key: Buffer | object }) => {
      const { key } = input
      if (Buffer.isBuffer(key) && key.subarray(0, x25519.privateBytes).includes(x25519.id))
        return key.subarray(-keyBytes)
      const text = Buffer.isBuffer(key) ? key.toString('latin1') : JSON.stringify(key)
      return remember(`${name} ${text}`, () => real(input))
    })
  }
  const { verify } = crypto
  replace(
    crypto,
    'verify',
    (_, __: null, data: Buffer, key: crypto.KeyObject, signature: Buffer) => {
      const text = Buffer.from(signature).toString('latin1')
      const known = verified.get(text)
      if (known?.key === key && known.data.equals(data)) return true
      const isValid = verify(null, data, key, signature)
      if (isValid) verified.set(text, { key, data: Buffer.from(data) })
      return isValid
    },
  )
}

function remember(key: string, compute: () => unknown): unknown {
  if (!remembered.has(key)) remembered.set(key, compute())
  return remembered.get(key)
}

function replace<T extends object>(
  owner: T,
  name: keyof T,
  simulated: (process: MachineProcess, ...args: never[]) => unknown,
): void {
  const real = owner[name] as (...args: unknown[]) => unknown
  function either(this: unknown, ...args: never[]) {
    const process = currentProcess()
    return process instanceof MachineProcess ? simulated(process, ...args) : real.apply(this, args)
  }
  // The properties include the one with which `promisify` handles the timers.
  Object.defineProperties(either, Object.getOwnPropertyDescriptors(real))
  owner[name] = either as T[keyof T]
}
