// Redirects what the product takes from Node.js and from the addon to the simulation: timers, clocks,
// random numbers, the key file, the local API, file servers, and the classes that move volume data. Each
// replacement applies only to code that runs in a simulated process, so the test runner keeps the originals.
import crypto, { createHash } from 'node:crypto'
import { promises as files } from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'
import os from 'node:os'
import { ApiClient } from '../../../src/api/client.ts'
import { systemRandom } from '../../../src/common/random.ts'
import { publicKeyOfSeed } from '../../../src/gossip/membership/keys.ts'
import { native } from '../../../src/native.ts'
// The product imports this module on first use, which would take real time.
import { S3Bucket } from '../../../src/services/buckets/s3/s3.ts'
import { LocalServices } from '../../../src/services/failover/local-services.ts'
import { Tunnels } from '../../../src/services/remote-api/tunnels.ts'
import { callLocally } from './api.ts'
import { SimObject, SimPart } from './backup-object.ts'
import { ControlProcess } from './control-process.ts'
import { throughTunnel } from './exports.ts'
import { currentProcess, type Process } from './scheduler.ts'
import { SimTransfer } from './transfer.ts'

class Timeout {
  readonly cancel: () => void

  constructor(cancel: () => void) {
    this.cancel = cancel
  }

  unref(): this {
    return this
  }
}

type Replacement = (this: never, process: ControlProcess, ...args: never[]) => unknown

const seed = Buffer.alloc(32, 7)
const publicKey = Buffer.from(publicKeyOfSeed(seed))
let isInstalled = false

/** The public key of every simulated cluster's authority, in hex. */
export const authorityKey = publicKey.toString('hex')

/** Installs the replacements. Idempotent. */
export function installSandbox(): void {
  if (isInstalled) return
  isInstalled = true
  replace(Date, 'now', process => process.nowMs())
  replace(performance, 'now', process => process.monotonicMs())
  replace(globalThis, 'setTimeout', (process, call: () => void, ms: number) => {
    return new Timeout(process.after(ms, call))
  })
  replace(globalThis, 'clearTimeout', (_, timeout: Timeout | undefined) => timeout?.cancel())
  replace(AbortSignal, 'timeout', (process, ms: number) => timeoutSignal(process, ms))
  replace(systemRandom, 'hex', (process, bytes: number) => process.random.hex(bytes))
  replace(systemRandom, 'fraction', process => process.random.fraction())
  replace(files, 'open', async (_, path: string) => openKeyFile(path))
  replace(files, 'readFile', async (_, path: string) => readKernelFile(path))
  for (const name of ['access', 'readdir', 'stat'] as const)
    replace(files, name, (_, path: string) => Promise.reject(missingError(path)))
  replace(os, 'networkInterfaces', () => ({}))
  remember(crypto, 'hkdfSync', (...args) => args.map(textOf).join())
  remember(crypto, 'createPrivateKey', input => textOf((input as { key: Buffer }).key))
  remember(crypto, 'createSecretKey', textOf)
  syncBuiltinESMExports()
  // A signature is computed on another thread, and the simulated bucket checks none.
  replace(S3Bucket.prototype, 'sign', async (_, request) => request)
  replace(ApiClient.prototype, 'call', callLocally)
  replace(Tunnels.prototype, 'withSocketOf', throughTunnel)
  const locals = LocalServices.prototype
  replace(locals, 'leftovers', process => process.peer.shares.leftovers())
  replace(locals, 'open', (process, service) => process.peer.shares.open(process, service))
  replace(locals, 'forget', (process, service) => process.peer.shares.forget(service))
  const addon = native()
  replace(addon, 'Transfer', process => new SimTransfer(process))
  replace(addon, 'BackupObject', (process, key: Buffer | null) => new SimObject(process, key))
  replace(addon, 'BackupPart', process => new SimPart(process))
  replace(addon, 'HttpConnections', () => ({}))
}

/** Replaces a function or a constructor. */
function replace<T extends object>(owner: T, name: keyof T, simulated: Replacement): void {
  const real = owner[name] as (...args: unknown[]) => unknown
  function either(this: never, ...args: never[]) {
    const process = currentProcess()
    if (process instanceof ControlProcess) return simulated.call(this, process, ...args)
    return new.target ? Reflect.construct(real, args) : real.apply(this, args)
  }
  owner[name] = either as T[keyof T]
}

/** Caches the results of a pure function that each job calls with the same few keys. */
function remember<T extends object>(
  owner: T,
  name: keyof T,
  keyOf: (...args: unknown[]) => string,
) {
  const real = owner[name] as (...args: unknown[]) => unknown
  const results = new Map<string, unknown>()
  replace(owner, name, (_, ...args) => {
    const key = keyOf(...args)
    if (!results.has(key)) results.set(key, real(...args))
    return results.get(key)
  })
}

function textOf(value: unknown): string {
  return value instanceof Uint8Array ? Buffer.from(value).toString('hex') : String(value)
}

function timeoutSignal(process: Process, ms: number): AbortSignal {
  const controller = new AbortController()
  process.after(ms, () => controller.abort(new DOMException('timed out', 'TimeoutError')))
  return controller.signal
}

/** A simulated machine has no sockets. */
function readKernelFile(path: string): string {
  if (path.startsWith('/proc/net/')) return ''
  throw missingError(path)
}

function missingError(path: string): Error {
  return Object.assign(new Error(`${path} does not exist`), { code: 'ENOENT' })
}

/** The authority's key is the only file of a simulated peer. */
function openKeyFile(path: string) {
  if (!path.endsWith('/authority.key')) throw missingError(path)
  const keys = Buffer.concat([seed, publicKey])
  const sum = createHash('sha256').update('shoal-key-1 authority').update(keys).digest()
  const text = `shoal-key-1 authority ${Buffer.concat([keys, sum], 72).toString('base64url')}\n`
  return {
    stat: async () => ({ mode: 0o600, size: text.length }),
    readFile: async () => text,
    close: async () => undefined,
  }
}
