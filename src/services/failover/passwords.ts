// The passwords of SMB users. The cluster state has their NT hashes, sealed once for each candidate
// (docs/internals/failover.md, rule S4).

import { ShoalError } from '../../common/errors.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { ClusterState, ServiceReport, ShareUser } from '../../data/state.ts'
import type { Service } from '../../state/exports/services.ts'
import { type Share, sharesOf } from '../../state/exports/shares.ts'
import { currentWorkload, isShare } from '../../state/exports/workloads.ts'
import { findVolume } from '../../state/lookups.ts'
import { updateCommand } from './changes.ts'

/** The word order, the shifts and the constant of each round of MD4 (RFC 1320, section 3.4). */
const rounds = [
  { order: '0123456789abcdef', shifts: [3, 7, 11, 19], constant: 0 },
  { order: '048c159d26ae37bf', shifts: [3, 5, 9, 13], constant: 0x5a827999 },
  { order: '084c2a6e195d3b7f', shifts: [3, 9, 11, 15], constant: 0x6ed9eba1 },
]

/** Returns the MD4 digest in hexadecimal. Node.js offers it only with OpenSSL's legacy provider. */
export function md4(message: Buffer): string {
  const padded = Buffer.alloc(Math.ceil((message.length + 9) / 64) * 64)
  padded[message.copy(padded)] = 0x80
  padded.writeBigUInt64LE(BigInt(message.length * 8), padded.length - 8)
  let state = [0x67452301, 0xefcdab89, 0x98badcfe, 0x10325476]
  for (let block = 0; block < padded.length; block += 64) {
    let [a, b, c, d] = state as [number, number, number, number]
    for (const [round, { order, shifts, constant }] of rounds.entries()) {
      for (const [step, word] of [...order].entries()) {
        const mixed = [(b & c) | (~b & d), (b & c) | (b & d) | (c & d), b ^ c ^ d][round]!
        const input = padded.readUInt32LE(block + 4 * Number.parseInt(word, 16))
        const [sum, shift] = [(a + mixed + input + constant) | 0, shifts[step % 4]!]
        ;[a, b, c, d] = [d, (sum << shift) | (sum >>> (32 - shift)), b, c]
      }
    }
    state = [a, b, c, d].map((word, at) => (word + state[at]!) >>> 0)
  }
  const digest = Buffer.alloc(16)
  for (const [at, word] of state.entries()) digest.writeUInt32LE(word, 4 * at)
  return digest.toString('hex')
}

/** Returns the NT hash of a password (MS-NLMP, 3.3.1), in the form of smbpasswd(5). */
export function ntHash(password: string): string {
  return md4(Buffer.from(password, 'utf16le')).toUpperCase()
}

/** Returns the users of a service; none unless it is an SMB share. */
export function usersOf(service: Service): ShareUser[] {
  return isShare(service) ? service.settings.protocol.share.users : []
}

/** Returns a user of the share `name`. @throws ShoalError `not_found`. */
export function findUser(state: ClusterState, name: string, user: string): ShareUser {
  const { id } = findVolume(state, name)
  const users = sharesOf(state).flatMap(share => (share.volume === id ? usersOf(share) : []))
  const found = users.find(one => one.name === user)
  if (found) return found
  throw new ShoalError('not_found', `share ${name} has no user ${user}`)
}

/** Returns the settings of a share with other users. */
export function withUsers({ settings }: Share, users: ShareUser[]): Share['settings'] {
  const share = { ...settings.protocol.share, users }
  return { ...settings, protocol: { ...settings.protocol, share } }
}

/** Returns `user` with a copy of `hash` for each candidate that has reported its key. */
export async function withAllCopies(
  cluster: ClusterPort,
  service: Share,
  user: ShareUser,
  hash: string,
): Promise<ShareUser> {
  const seal = async ({ peer, sealing_key }: ServiceReport) =>
    user.copies.find(one => one.peer === peer) ?? {
      peer,
      sealed: await cluster.data.request('secret.seal', { sealing_key, secret: hash }),
    }
  return { ...user, copies: await Promise.all(service.reports.map(seal)) }
}

/** Opens this peer's copies of the hashes, and keeps those that are in use. */
export class HashStore {
  readonly #cluster: ClusterPort
  #opened = new Map<string, string | null>()
  #sealingKey = ''

  constructor(cluster: ClusterPort) {
    this.#cluster = cluster
  }

  /** The key to which hashes are sealed for this peer. It is known after `follow`. */
  get sealingKey(): string {
    return this.#sealingKey
  }

  /** Opens the copies for the peer `self`. @throws ShoalError if the data process is down. */
  async follow(services: readonly Share[], self: number | null): Promise<void> {
    const copies = services.flatMap(usersOf).flatMap(user => user.copies)
    const sealed = copies.filter(one => one.peer === self).map(one => one.sealed)
    if (this.#sealingKey !== '' && sealed.every(one => this.#opened.has(one))) return
    const { sealing_key, secrets } = await this.#cluster.data.request('secret.open', { sealed })
    this.#opened = new Map(sealed.map((one, at) => [one, secrets[at] ?? null]))
    this.#sealingKey = sealing_key
  }

  /** Returns the hashes that this peer has, by user name. */
  hashesOf(service: Service): Map<string, string> {
    const hashes = new Map<string, string>()
    for (const { name, copies } of usersOf(service)) {
      const hash = copies.map(one => this.#opened.get(one.sealed)).find(Boolean)
      if (hash) hashes.set(name, hash)
    }
    return hashes
  }

  /** Gives new candidates their copies. @throws ShoalError if the command is not committed. */
  async share(known: Share): Promise<void> {
    const hashes = this.hashesOf(known)
    const lacksCopy = ({ reports }: Share, { name, copies }: ShareUser) =>
      hashes.has(name) && reports.some(({ peer }) => !copies.some(one => one.peer === peer))
    if (!usersOf(known).some(user => lacksCopy(known, user))) return
    await this.#cluster.change(async state => {
      const service = currentWorkload(state, known)
      // The hashes belong to the passwords of this revision.
      if (service?.revision !== known.revision) return []
      const complete = (user: ShareUser) =>
        lacksCopy(service, user)
          ? withAllCopies(this.#cluster, service, user, hashes.get(user.name)!)
          : user
      const users = await Promise.all(usersOf(service).map(complete))
      return updateCommand(state, service, withUsers(service, users))
    })
  }
}
