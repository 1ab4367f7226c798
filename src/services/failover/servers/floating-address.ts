// The IPv4 address of a service, which moves with it (docs/internals/failover.md, rule F3). The kernel
// removes the address when its lifetime ends, so a peer that hangs loses it too.
import { type ChildProcess, spawn } from 'node:child_process'
import { BlockList } from 'node:net'
import { networkInterfaces } from 'node:os'
import type { Clock } from '../../../common/clock.ts'
import { floatingAddressLabel } from '../../../common/defaults.ts'
import { ShoalError } from '../../../common/errors.ts'
import { run } from '../../../filesystems/file-systems.ts'

/** The exit status of `arping -D` after another machine has answered. */
const duplicateStatus = 1

/** Owns one address on this machine, and the process that announces it. */
export class FloatingAddress {
  readonly host: string
  readonly #network = new BlockList()
  readonly #cidr: string
  readonly #clock: Clock
  /** The end of the lifetime; null while the address is absent; undefined before the first change. */
  #heldUntilMs: number | null | undefined
  #announcer: ChildProcess | undefined

  /** `cidr` has the form `ADDRESS/BITS`. */
  constructor(cidr: string, clock: Clock) {
    const [host, bits] = cidr.split('/') as [string, string]
    this.host = host
    this.#network.addSubnet(host, Number(bits))
    this.#cidr = cidr
    this.#clock = clock
  }

  /** Returns why this machine cannot take the address, or null. */
  whyUnfit(): string | null {
    if (ownAddresses().some(one => one.address === this.host))
      return `${this.host} is one of its own addresses; choose an unused one`
    if (this.#interface() !== undefined) return null
    return `it has no interface in the network of ${this.#cidr}`
  }

  /** @throws ShoalError `exists` if another machine answers for the address. */
  async refuseIfInUse(): Promise<void> {
    const args = ['-D', '-c', '2', '-w', '3', '-I', this.#requireInterface(), this.host]
    if ((await run('arping', args, duplicateStatus)) !== '') return
    throw new ShoalError('exists', `another machine has the address ${this.host}`)
  }

  /** Adds the address, or extends its lifetime, until the monotonic time `untilMs`. */
  async hold(untilMs: number): Promise<void> {
    if (untilMs === this.#heldUntilMs) return
    const nowMs = this.#clock.monotonicMs()
    // This process may have been paused since it decided to hold the address.
    if (untilMs <= nowMs) return
    if ((this.#heldUntilMs ?? 0) < nowMs) this.#stopAnnouncing()
    const seconds = String(Math.max(1, Math.ceil((untilMs - nowMs) / 1000)))
    // With a prefix of its own, it never becomes the source address of this peer's connections.
    const address = [`${this.host}/32`, 'dev', this.#requireInterface()]
    const lifetime = ['valid_lft', seconds, 'preferred_lft', seconds]
    this.#heldUntilMs = untilMs
    await run('ip', ['address', 'replace', ...address, 'label', floatingAddressLabel, ...lifetime])
  }

  /** Sends a gratuitous ARP request each second for `forMs`, once after the address was added. */
  announce(forMs: number): void {
    const count = String(Math.ceil(forMs / 1000))
    const args = ['-U', '-c', count, '-I', this.#requireInterface(), this.host]
    // Without an announcement, clients find the address when their ARP entries expire.
    this.#announcer ??= spawn('arping', args, { stdio: 'ignore' }).on('error', () => undefined)
    this.#announcer.unref()
  }

  /** Removes the address from whichever interface has it. */
  async drop(): Promise<void> {
    if (this.#heldUntilMs === null) return
    this.#stopAnnouncing()
    const selector = ['to', `${this.host}/32`, 'label', floatingAddressLabel]
    await run('ip', ['-4', 'address', 'flush', ...selector])
    this.#heldUntilMs = null
  }

  #stopAnnouncing(): void {
    this.#announcer?.kill()
    this.#announcer = undefined
  }

  #interface(): string | undefined {
    return ownAddresses().find(one => this.#network.check(one.address))?.name
  }

  #requireInterface(): string {
    const name = this.#interface()
    if (name !== undefined) return name
    throw new ShoalError('io', `no interface in the network of ${this.#cidr} is up`)
  }
}

/** Returns the fixed IPv4 addresses of the interfaces that are up. */
function ownAddresses(): { name: string; address: string }[] {
  return Object.entries(networkInterfaces())
    .filter(([label]) => label !== floatingAddressLabel)
    .flatMap(([label, list = []]) =>
      list
        .filter(one => one.family === 'IPv4')
        .map(({ address }) => ({ name: label.split(':')[0]!, address })),
    )
}
