// Maintains one subsystem of the kernel's NVMe target and its ports, through configfs. It decides
// nothing; `NvmeServer` does. Its methods are idempotent, and throw the errors of the file system.
// They read each attribute back, and throw ShoalError `io` if the kernel has stored another value.
import { existsSync } from 'node:fs'
import {
  chmod,
  mkdir,
  readdir,
  readFile,
  rmdir,
  stat,
  symlink,
  unlink,
  writeFile,
} from 'node:fs/promises'
import { join } from 'node:path'
import { isDeepStrictEqual } from 'node:util'
import { ShoalError } from '../../../common/errors.ts'
import { parseHostPort } from '../../../common/host-port.ts'
import type { NvmeTransport } from '../../../data/state.ts'
import { run } from '../../../filesystems/file-systems.ts'

/** The directory of the kernel's NVMe target. */
export const nvmetDir = '/sys/kernel/config/nvmet'
/** The size of each candidate's range of controller IDs. The highest valid ID is 0xffef. */
const controllersPerSlot = 4096
/** Lower IDs are left to the operator's own ports. */
const firstPortId = 1_000

/** The mode of a host's directory that holds Shoal's keys. The kernel lets everyone read its files. */
const privateMode = 0o700

/** The keys of a host for DH-HMAC-CHAP, by the names of their attributes. */
export type HostKeys = { dhchap_key?: string; dhchap_ctrl_key?: string }

/** The unchanging properties of a subsystem on this peer. */
export interface SubsystemInit {
  nqn: string
  /** The service's random number, as 32 hexadecimal digits. */
  identity: string
  transports: readonly NvmeTransport[]
  /** The address and port, which no other subsystem has. */
  portal: string
  slot: number
}

/** Returns the UUID of the namespace, which is equal on all peers (rule N2). */
export function namespaceUuid(identity: string): string {
  return identity.replace(/^(.{8})(.{4}).(.{3}).(.{3})/, '$1-$2-4$3-8$4-')
}

/** A subsystem with one namespace, and one port for each transport. */
export class Subsystem {
  readonly #init: SubsystemInit
  readonly #dir: string
  readonly #namespace: string

  constructor(init: SubsystemInit) {
    this.#init = init
    this.#dir = join(nvmetDir, 'subsystems', init.nqn)
    this.#namespace = join(this.#dir, 'namespaces/1')
  }

  /** Creates the subsystem. It admits no host, and its namespace is disabled. */
  async create(): Promise<void> {
    const { identity, slot } = this.#init
    if (!existsSync(this.#dir)) await mkdir(this.#dir)
    await setAttributes(this.#dir, {
      attr_model: 'Shoal',
      attr_serial: identity.slice(0, 20),
      attr_cntlid_min: String(slot * controllersPerSlot + 1),
      attr_cntlid_max: String((slot + 1) * controllersPerSlot),
    })
    if (!existsSync(this.#namespace)) await mkdir(this.#namespace)
    await setAttributes(this.#namespace, { device_uuid: namespaceUuid(identity) })
  }

  async isEnabled(): Promise<boolean> {
    return existsSync(this.#namespace) && (await attribute(this.#namespace, 'enable')) === '1'
  }

  /** Offers the block device `path` to the hosts. */
  async enable(path: string): Promise<void> {
    await setAttributes(this.#namespace, { device_path: path })
    await this.#writeBlocking('enable', '1')
  }

  /** Waits for the requests in flight, and closes the device. */
  async disable(): Promise<void> {
    if (await this.isEnabled()) await this.#writeBlocking('enable', '0')
  }

  /** Makes the hosts read the size of the device again. */
  revalidateSize(): Promise<void> {
    return writeFile(join(this.#namespace, 'revalidate_size'), '1')
  }

  /** A child process writes, for the reason at `readBytes`. */
  async #writeBlocking(name: string, value: string): Promise<void> {
    await run('tee', [join(this.#namespace, name)], 0, Buffer.from(value))
    await requireAttribute(this.#namespace, name, value)
  }

  /** Returns the NQNs of the hosts that may connect. */
  hosts(): Promise<string[]> {
    return readdir(join(this.#dir, 'allowed_hosts'))
  }

  /**
   * Admits a host that proves `keys`. All subsystems share the host's entry, and a key can be removed only
   * together with that entry. Returns false while another subsystem still uses an entry with such a key.
   * @throws ShoalError `unsupported` if the kernel cannot check keys.
   */
  async allow(host: string, keys: HostKeys): Promise<boolean> {
    const entry = join(nvmetDir, 'hosts', host)
    const surplus = Object.keys(await storedKeys(entry)).some(name => !(name in keys))
    if (surplus && !(await removeHost(entry))) return false
    await mkdir(entry, { recursive: true })
    if (keys.dhchap_key !== undefined) await storeKeys(entry, keys)
    await symlink(entry, join(this.#dir, 'allowed_hosts', host))
    return true
  }

  /** A host that is connected stays so until `unlink`. */
  async disallow(host: string): Promise<void> {
    const entry = join(nvmetDir, 'hosts', host)
    await unlink(join(this.#dir, 'allowed_hosts', host))
    if (Object.keys(await storedKeys(entry)).length > 0) await removeHost(entry)
  }

  /** Returns whether the kernel has exactly these keys of a host. */
  async hasKeys(host: string, keys: HostKeys): Promise<boolean> {
    return isDeepStrictEqual(await storedKeys(join(nvmetDir, 'hosts', host)), keys)
  }

  async isLinked(): Promise<boolean> {
    return (await this.#ports()).some(port => existsSync(this.#linkIn(port)))
  }

  /** Starts listening. */
  async link(): Promise<void> {
    for (const transport of this.#init.transports) {
      const port = (await this.#ports([transport]))[0] ?? (await this.#createPort(transport))
      if (!existsSync(this.#linkIn(port))) await symlink(this.#dir, this.#linkIn(port))
    }
  }

  /** Closes all connections, and stops listening. */
  async unlink(): Promise<void> {
    for (const port of await this.#ports())
      if (existsSync(this.#linkIn(port))) await unlink(this.#linkIn(port))
  }

  /** Deletes the subsystem and its ports. The namespace must be disabled. */
  async remove(): Promise<void> {
    await this.unlink()
    // A port that the operator has created for the same address may serve other subsystems.
    for (const port of await this.#ports())
      if ((await readdir(join(port, 'subsystems'))).length === 0) await rmdir(port)
    if (!existsSync(this.#dir)) return
    for (const host of await this.hosts()) await this.disallow(host)
    if (existsSync(this.#namespace)) await rmdir(this.#namespace)
    await rmdir(this.#dir)
  }

  #linkIn(port: string): string {
    return join(port, 'subsystems', this.#init.nqn)
  }

  #portAttributes(transport: NvmeTransport): Record<string, string> {
    const { kind, host, port } = parseHostPort(this.#init.portal)!
    const addr_adrfam = kind === 'ip6' ? 'ipv6' : 'ipv4'
    return { addr_trsvcid: String(port), addr_traddr: host, addr_adrfam, addr_trtype: transport }
  }

  async #ports(transports = this.#init.transports): Promise<string[]> {
    const parent = join(nvmetDir, 'ports')
    const found: string[] = []
    for (const id of existsSync(parent) ? await readdir(parent) : [])
      for (const transport of transports)
        if (await hasAttributes(join(parent, id), this.#portAttributes(transport)))
          found.push(join(parent, id))
    return found
  }

  async #createPort(transport: NvmeTransport): Promise<string> {
    for (let id = firstPortId; ; id++) {
      const port = join(nvmetDir, 'ports', String(id))
      // This returns undefined if the directory exists, so that two subsystems never take one ID.
      if (existsSync(port) || (await mkdir(port, { recursive: true })) === undefined) continue
      await setAttributes(port, this.#portAttributes(transport))
      return port
    }
  }
}

/** Returns the keys that Shoal has stored for a host. Those of an operator's own entry do not count. */
async function storedKeys(entry: string): Promise<HostKeys> {
  const found = await stat(entry).catch(() => null)
  const keys: HostKeys = {}
  if (found === null || (found.mode & 0o777) !== privateMode) return keys
  for (const name of ['dhchap_key', 'dhchap_ctrl_key'] as const) {
    const key = await attribute(entry, name).catch(() => '')
    if (key !== '') keys[name] = key
  }
  return keys
}

/** Unlike `setAttributes`, this keeps the values out of its errors. */
async function storeKeys(entry: string, keys: HostKeys): Promise<void> {
  if (!existsSync(join(entry, 'dhchap_key'))) {
    throw new ShoalError('unsupported', 'its kernel cannot check the secret of an NVMe host', {
      next: 'use a kernel with CONFIG_NVME_TARGET_AUTH, or: shoal host set HOST --no-chap',
    })
  }
  await chmod(entry, privateMode)
  for (const [name, key] of Object.entries(keys)) await writeFile(join(entry, name), key)
  if (!isDeepStrictEqual(await storedKeys(entry), keys))
    throw new ShoalError('io', `the kernel has not stored the keys in ${entry}`)
}

/** Deletes the entry of a host, and returns false if a subsystem still uses it. */
async function removeHost(entry: string): Promise<boolean> {
  try {
    await rmdir(entry)
  } catch (thrown) {
    const { code } = thrown as NodeJS.ErrnoException
    if (code === 'EBUSY') return false
    if (code !== 'ENOENT') throw thrown
  }
  return true
}

async function attribute(dir: string, name: string): Promise<string> {
  return (await readFile(join(dir, name), 'utf8')).trim()
}

/** Returns false if the directory has been deleted meanwhile. */
async function hasAttributes(dir: string, wanted: Record<string, string>): Promise<boolean> {
  for (const [name, value] of Object.entries(wanted))
    if ((await attribute(dir, name).catch(() => null)) !== value) return false
  return true
}

/** The kernel rejects even an unchanged value once an object is in use. */
async function setAttributes(dir: string, wanted: Record<string, string>): Promise<void> {
  for (const [name, value] of Object.entries(wanted)) {
    if ((await attribute(dir, name)) === value) continue
    await writeFile(join(dir, name), value)
    await requireAttribute(dir, name, value)
  }
}

/**
 * Reads an attribute back. A write can succeed although the kernel keeps only its first word or line
 * (drivers/nvme/target/configfs.c).
 */
async function requireAttribute(dir: string, name: string, value: string): Promise<void> {
  const stored = await attribute(dir, name)
  if (stored === value) return
  throw new ShoalError(
    'io',
    `the kernel has stored "${stored}" in ${join(dir, name)}, instead of "${value}"`,
  )
}
