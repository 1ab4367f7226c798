// Keeps this peer's remote API available. It registers the peer's addresses and key in the cluster
// state, issues certificates while the peer is the leader, and opens the TLS listener once the
// peer's own certificate has arrived. A failure is reported and retried, and never stops the daemon.

import { X509Certificate } from 'node:crypto'
import { readFile } from 'node:fs/promises'
import type { RequestListener } from 'node:http'
import { createSecureContext } from 'node:tls'
import { isDeepStrictEqual } from 'node:util'
import type { Static } from 'typebox'
import { systemClock } from '../../common/clock.ts'
import { ShoalError, toShoalError } from '../../common/errors.ts'
import { parseHostPort } from '../../common/host-port.ts'
import type { Log } from '../../common/log.ts'
import type { Loops } from '../../common/loop.ts'
import { loadTextFile } from '../../common/os/bounded-input.ts'
import { replaceFile } from '../../common/os/replace-file.ts'
import type { PeerPaths } from '../../common/paths.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { Command } from '../../data/command.ts'
import type { CertificateRequest, ClusterState } from '../../data/state.ts'
import { loadIdentity } from '../../gossip/membership/identity.ts'
import { trustedCas } from '../../state/authority.ts'
import { ownCertificateEnds } from '../../state/documents/certificate-ends.ts'
import { exportHosts } from '../../state/exports/tls-exports.ts'
import { isRestricted } from '../../state/grants.ts'
import { certificateTime, issueCertificates } from './issuance.ts'
import {
  type ChannelHandler,
  type Credentials,
  TlsListener,
  type TunnelHandler,
} from './listener.ts'
import type { RemoteApiSchema } from './schemas.ts'
import { deriveTlsKey, encodePublicKey } from './tls-keys.ts'

/** Configuration and dependencies of `RemoteApi`. */
export interface RemoteApiInit {
  cluster: ClusterPort
  paths: PeerPaths
  loops: Loops
  selfId: () => number | null
  /** HOST:PORT, or null if this peer does not serve the remote API. */
  listen: string | null
  /** Returns the current addresses of the API, and the hosts that its certificate must cover. */
  names: () => Omit<CertificateRequest, 'public_key'>
  /** The paths of the operator's own certificate chain and key, if there are any. */
  certFile: string | null
  keyFile: string | null
  onTunnel?: TunnelHandler
}

/** The state of this peer's remote API. */
export type RemoteApiView = Static<typeof RemoteApiSchema>

/** Minimum time between two passes, while the listener is open and while it is not. */
const passGapMs = { serving: 1_000, starting: 100 }
const retryMs = 5_000
/**
 * The interval of the periodic check. Addresses, certificate files and expiry dates change without
 * an event.
 */
const refreshMs = 60_000

/** Serves the API over TLS, and keeps the listener and its certificate up to date. */
export class RemoteApi {
  readonly #init: RemoteApiInit
  #running: { listener: TlsListener; log: Log } | undefined
  #key: { pem: string; publicKey: string } | undefined
  #installed: Credentials[] = []
  #savedCa: string | null = null
  #fault: ShoalError | null = null

  constructor(init: RemoteApiInit) {
    this.#init = init
  }

  /** Why the API is not served as configured, if the operator has to act. */
  get fault(): ShoalError | null {
    return this.#fault
  }

  async view(): Promise<RemoteApiView> {
    const { cluster, names } = this.#init
    const urls = this.#isServing() ? names().addresses.map(address => `https://${address}`) : []
    const problem = this.#fault && `${this.#fault.message}: ${this.#fault.why}`
    return { urls, ca: trustedCas(await cluster.state()), problem }
  }

  /** Begins to pass remote requests to `handler`, which must authenticate them. */
  start(handler: RequestListener, log: Log, onChannel?: ChannelHandler): void {
    this.#running = { listener: new TlsListener(handler, undefined, onChannel), log }
    const { loops, onTunnel } = this.#init
    if (onTunnel) this.#running.listener.acceptTunnels(onTunnel)
    const loop = loops.create({
      task: 'update the remote API',
      pass: async () => ((await this.#update()) ? refreshMs : retryMs),
      retryMs,
      gapMs: () => (this.#isServing() || this.#fault ? passGapMs.serving : passGapMs.starting),
      followsChanges: true,
    })
    loop.wake()
    loops.onStop(() => {
      this.#running?.listener.close()
      this.#running = undefined
    })
  }

  #isServing(): boolean {
    return (this.#running?.listener.port ?? null) !== null
  }

  /**
   * Brings the listener and its certificate up to date, and returns whether nothing is left to do.
   */
  async #update(): Promise<boolean> {
    const { cluster, paths, listen } = this.#init
    const self = this.#init.selfId()
    const state = self === null ? null : await cluster.state()
    if (self === null || state === null || state.removed || isRestricted(state, self)) {
      if (this.#isServing()) this.#running?.listener.close()
      this.#fault = null
      return true
    }
    // Serving comes first, because it must work without a quorum.
    await this.#saveCa(trustedCas(state))
    await this.#serve(state, self).then(
      () => this.#report(null),
      thrown => this.#report(toShoalError(thrown)),
    )
    await this.#register(state, self)
    if (state.is_leader) {
      const time = certificateTime(await cluster.time(), systemClock.nowMs())
      // A rotation may have replaced the authority that has signed it.
      for (const command of await issueCertificates(state, paths, time))
        await cluster.change(now => (now.authority_key === state.authority_key ? command : []))
    }
    await this.#recordOwnEnd(state, self)
    return (this.#isServing() || listen === null) && this.#fault === null
  }

  async #register(state: ClusterState, peer: number): Promise<void> {
    const { cluster, listen, names } = this.#init
    const { addresses, hosts } = names()
    // Without an address the network is not up yet, and the registered request may still be right.
    if (listen !== null && addresses.length === 0 && this.#isServing()) return
    const public_key = listen === null ? null : (await this.#loadKey()).publicKey
    const decide = (now: ClusterState): Command[] => {
      // The data process presents the same certificate to the clients of NBD exports.
      const covered = { addresses, hosts: [...new Set([...hosts, ...exportHosts(now, peer)])] }
      const request = public_key === null ? null : { ...covered, public_key }
      const registered = now.api_endpoints.find(one => one.peer === peer)?.request ?? null
      return isDeepStrictEqual(request, registered)
        ? []
        : [{ type: 'set_api_endpoint', peer, request }]
    }
    if (decide(state).length > 0) await cluster.change(decide)
  }

  /**
   * Records in the cluster state when the operator's own certificate expires. Only this peer has
   * that certificate, but the status of every peer must warn of it.
   */
  async #recordOwnEnd(state: ClusterState, self: number): Promise<void> {
    const [own, issued] = this.#installed
    const end =
      own && own !== issued ? new X509Certificate(own.cert).validToDate.getTime() : undefined
    if (ownCertificateEnds.get(state, `${self}`) === end) return
    await this.#init.cluster.change(ownCertificateEnds.edit(`${self}`, () => end))
  }

  async #serve(state: ClusterState, self: number): Promise<void> {
    const { listen, certFile, keyFile } = this.#init
    const cert = state.api_endpoints.find(one => one.peer === self)?.certificate
    if (listen === null || !cert) return
    const issued = { cert, key: (await this.#loadKey()).pem }
    const own = certFile === null && keyFile === null ? issued : await readOwn(certFile, keyFile)
    const { listener, log } = this.#running ?? {}
    if (!listener) return
    if (!isDeepStrictEqual([own, issued], this.#installed)) listener.setCredentials(own, issued)
    this.#installed = [own, issued]
    if (this.#isServing()) return
    await listener.listen(parseHostPort(listen)!).catch((thrown: Error) => {
      throw new ShoalError('io', `this peer cannot serve the remote API on ${listen}`, {
        why: thrown.message,
        next: 'free the address, or set another api.listen in shoal.toml and restart the daemon',
      })
    })
    log?.info({ listen }, 'the remote API is listening')
  }

  async #loadKey(): Promise<{ pem: string; publicKey: string }> {
    if (this.#key) return this.#key
    const identity = await loadIdentity(this.#init.paths.identity)
    if (!identity) throw new ShoalError('io', `${this.#init.paths.identity} does not exist`)
    const key = deriveTlsKey(identity.seed, 'server')
    const pem = key.export({ format: 'pem', type: 'pkcs8' }).toString()
    this.#key = { pem, publicKey: encodePublicKey(key) }
    return this.#key
  }

  /**
   * Writes the CA certificate to the peer directory. The file is a convenience for local clients,
   * so a failure is only logged.
   */
  async #saveCa(ca: string | null): Promise<void> {
    const path = this.#init.paths.caCertificate
    if (ca === null || ca === this.#savedCa) return
    this.#savedCa = ca
    if (ca === (await readFile(path, 'utf8').catch(() => null))) return
    await replaceFile(path, ca).catch(err =>
      this.#running?.log.warn({ err, path }, 'failed to write the CA certificate'),
    )
  }

  #report(fault: ShoalError | null): void {
    if (fault && fault.message !== this.#fault?.message)
      this.#running?.log.error({ why: fault.why, next: fault.next }, fault.message)
    this.#fault = fault
  }
}

async function readOwn(certFile: string | null, keyFile: string | null): Promise<Credentials> {
  try {
    if (certFile === null || keyFile === null) throw new Error('only one of its two files is set')
    const own = {
      cert: await loadTextFile(certFile, 'key'),
      key: await loadTextFile(keyFile, 'key'),
    }
    if (own.cert === '' || own.key === '') throw new Error('one of its files is empty')
    // This fails unless the key belongs to the certificate.
    createSecureContext(own)
    return own
  } catch (thrown) {
    throw new ShoalError('config_invalid', 'this peer cannot load its certificate for the API', {
      why: (thrown as Error).message,
      next: 'check api.cert_file and api.key_file in shoal.toml; both files must be in PEM format',
    })
  }
}
