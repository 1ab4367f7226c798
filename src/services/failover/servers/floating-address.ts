// The IP address of a service, which moves with it (docs/internals/failover.md, rule F3). The kernel
// removes the address when its lifetime ends, so a peer that hangs loses it too.
import { type ChildProcess, spawn } from 'node:child_process'
import { existsSync } from 'node:fs'
import { BlockList, isIPv6 } from 'node:net'
import type { Clock } from '../../../common/clock.ts'
import { floatingAddressLabel } from '../../../common/defaults.ts'
import { ShoalError } from '../../../common/errors.ts'
import { fixedInterfaces } from '../../../common/os/floating-hosts.ts'
import { run } from '../../../filesystems/file-systems.ts'
import { whyUnsupported } from '../requirements.ts'

/** What differs between IPv4 and IPv6. `device` is the name of an interface. */
interface Family {
  name: 'ipv4' | 'ipv6'
  /** The prefix length of a single address. */
  bits: number
  /** The arguments of `ip address replace` that follow the valid lifetime. */
  options(seconds: string): string[]
  /** The arguments of `ip address flush` that leave the machine's fixed addresses alone. */
  selector: string[]
  announcement(host: string, device: string, count: number): [string, ...string[]]
  /** Resolves with whether another machine answers for `host`. */
  answers(host: string, device: string): Promise<boolean>
  /** Like `answers`, without a sender address, so that it changes no neighbour's table. */
  isTaken(host: string, device: string): Promise<boolean>
}

const solicit = async (host: string, device: string) =>
  (await run('ndisc6', ['-1', '-q', '-n', '-r', '2', '-w', '500', host, device], 2)) !== ''

const ipv4: Family = {
  name: 'ipv4',
  bits: 32,
  options: seconds => ['preferred_lft', seconds, 'label', floatingAddressLabel],
  selector: ['label', floatingAddressLabel],
  announcement: (host, device, count) => ['arping', '-U', '-c', `${count}`, '-I', device, host],
  answers: async (host, device) =>
    /reply from/.test(await run('arping', ['-f', '-w', '1', '-I', device, host], 1)),
  isTaken: async (host, device) =>
    (await run('arping', ['-D', '-c', '2', '-w', '3', '-I', device, host], 1)) === '',
}

const advertise = 'for _ in $(seq $2); do ndptool -t na -U -i "$1" -T "$0" send; sleep 1; done'

const ipv6: Family = {
  name: 'ipv6',
  bits: 128,
  // The kernel never chooses a deprecated address as a source. A former owner would fail the detection of
  // duplicates, and a server could not bind to the address before that had ended.
  options: () => ['preferred_lft', '0', 'nodad'],
  selector: ['deprecated'],
  announcement: (host, device, count) => ['sh', '-c', advertise, host, device, `${count}`],
  answers: solicit,
  isTaken: solicit,
}

/** Owns one address on this machine, and the process that announces it. */
export class FloatingAddress {
  readonly host: string
  readonly #family: Family
  readonly #network = new BlockList()
  readonly #cidr: string
  readonly #clock: Clock
  /** The end of the lifetime; null while the address is absent; undefined before the first change. */
  #heldUntilMs: number | null | undefined
  #announcer: ChildProcess | undefined
  /** The last result of `#findLink`. An interface keeps its addresses while it has no carrier. */
  #link: { device: string; host: string } | undefined

  /** `cidr` has the form `ADDRESS/BITS`. */
  constructor(cidr: string, clock: Clock) {
    const [host, bits] = cidr.split('/') as [string, string]
    this.host = host
    this.#family = isIPv6(host) ? ipv6 : ipv4
    this.#network.addSubnet(host, Number(bits), this.#family.name)
    this.#cidr = cidr
    this.#clock = clock
  }

  /** Returns why this machine cannot take the address, or null. */
  async whyUnfit(): Promise<string | null> {
    const missing = await whyUnsupported([this.#family.name])
    if (missing !== null) return missing
    if (this.#fixedAddresses().some(one => one.host === this.host))
      return `${this.host} is one of its own addresses; choose an unused one`
    if (await this.#findLink()) return null
    return `it has no interface in the network of ${this.#cidr}`
  }

  /** @throws ShoalError `exists` if another machine answers for the address. */
  async refuseIfInUse(): Promise<void> {
    if (!(await this.#family.isTaken(this.host, await this.#requireDevice()))) return
    throw new ShoalError('exists', `another machine has the address ${this.host}`)
  }

  /** Adds the address, or extends its lifetime, until the monotonic time `untilMs`. */
  async hold(untilMs: number): Promise<void> {
    if (untilMs === this.#heldUntilMs) return
    const device = await this.#requireDevice()
    const nowMs = this.#clock.monotonicMs()
    // This process may have been paused since it decided to hold the address.
    if (untilMs <= nowMs) return
    if ((this.#heldUntilMs ?? 0) < nowMs) this.#stopAnnouncing()
    const seconds = String(Math.max(1, Math.ceil((untilMs - nowMs) / 1000)))
    // With a prefix of its own, it never becomes the source address of this peer's connections.
    const address = [`${this.host}/${this.#family.bits}`, 'dev', device]
    const options = ['valid_lft', seconds, ...this.#family.options(seconds)]
    this.#heldUntilMs = untilMs
    await run('ip', ['address', 'replace', ...address, ...options])
  }

  /** Announces the address to the neighbours each second for `forMs`, once after it was added. */
  announce(forMs: number): void {
    if (this.#announcer || !this.#link) return
    const count = Math.ceil(forMs / 1000)
    const [program, ...args] = this.#family.announcement(this.host, this.#link.device, count)
    // Without an announcement, clients find the address when their neighbour entries expire.
    this.#announcer = spawn(program, args, { stdio: 'ignore' }).on('error', () => undefined)
    this.#announcer.unref()
  }

  /** Removes the address from whichever interface has it. */
  async drop(): Promise<void> {
    if (this.#heldUntilMs === null) return
    this.#stopAnnouncing()
    const { bits, selector } = this.#family
    await run('ip', [this.#flag, 'address', 'flush', 'to', `${this.host}/${bits}`, ...selector])
    this.#heldUntilMs = null
  }

  /** Returns this machine's fixed address in the clients' network, or null if it has no carrier there. */
  async ownHost(): Promise<string | null> {
    return (await this.#findLink())?.host ?? null
  }

  /** Returns the machines that the kernel knows in the clients' network, the routers first. */
  async neighbours(): Promise<string[]> {
    const device = await this.#requireDevice()
    const routes = await this.#list<{ gateway?: string }>('route', 'dev', device)
    const entries = await this.#list<{ dst: string; lladdr?: string }>('neighbour', 'dev', device)
    const hosts = entries.filter(one => one.lladdr).map(one => one.dst)
    const inNetwork = hosts.filter(one => this.#network.check(one, this.#family.name))
    return [...routes.flatMap(one => one.gateway ?? []), ...inNetwork]
  }

  /** Returns whether a machine in the clients' network answers. It waits for up to a second. */
  async reaches(host: string): Promise<boolean> {
    return this.#family.answers(host, await this.#requireDevice()).catch(() => false)
  }

  get #flag(): string {
    return this.#family === ipv4 ? '-4' : '-6'
  }

  async #list<T>(object: string, ...selector: string[]): Promise<T[]> {
    return JSON.parse((await run('ip', [this.#flag, '-json', object, 'show', ...selector])) || '[]')
  }

  #stopAnnouncing(): void {
    this.#announcer?.kill()
    this.#announcer = undefined
  }

  /** An address without a network, such as a /32, belongs on the interface of the default route. */
  async #findLink(): Promise<{ device: string; host: string } | undefined> {
    const all = this.#fixedAddresses()
    let found = all.find(one => this.#network.check(one.host, this.#family.name))
    if (this.#cidr.endsWith(`/${this.#family.bits}`)) {
      const device = (await this.#list<{ dev?: string }>('route', 'default'))[0]?.dev
      found = all.find(one => one.device === device)
    }
    this.#link = found ?? this.#link
    return found
  }

  async #requireDevice(): Promise<string> {
    await this.#findLink()
    if (this.#link && existsSync(`/proc/sys/net/ipv4/conf/${this.#link.device}`))
      return this.#link.device
    throw new ShoalError('io', `no interface in the network of ${this.#cidr} is up`)
  }

  /** Returns the fixed addresses of this family on the interfaces that have a carrier. */
  #fixedAddresses(): { device: string; host: string }[] {
    return fixedInterfaces().flatMap(([label, list]) =>
      list
        .filter(one => one.family.toLowerCase() === this.#family.name)
        .map(({ address }) => ({ device: label.split(':')[0]!, host: address })),
    )
  }
}
