// Gives the peers of a real cluster block devices on a kernel that has neither ublk nor nbd. A proxy in
// front of each peer's API turns an attach into an export, on which a `LoopDevice` sits. All other
// requests, and all data, reach the real peers. test/vm covers the real devices.
import { once } from 'node:events'
import { mkdirSync, readFileSync, rmSync, symlinkSync } from 'node:fs'
import { createServer, type IncomingMessage, type Server, type ServerResponse } from 'node:http'
import { createServer as createTlsServer } from 'node:https'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { ApiClient } from '../../../src/api/client.ts'
import type { Contract, Reply } from '../../../src/api/contract.ts'
import { peerHeader } from '../../../src/api/endpoints.ts'
import { openRequest, type Server as Upstream } from '../../../src/api/transport.ts'
import { ShoalError, toProblem, toShoalError } from '../../../src/common/errors.ts'
import { deviceBytes, ownMounts } from '../../../src/filesystems/mount-table.ts'
import { apiOf } from '../cluster/api.ts'
import { type DemoCluster, tool } from '../cluster/demo-cluster.ts'
import { until } from '../until.ts'
import { LoopDevice } from './loop-device.ts'

type Device = Reply<'device.attach'>

interface Attached {
  peer: string
  volume: string
  loop: LoopDevice
  generation: number
}

/** The proxies of all peers, and their devices. */
export class LoopHosts {
  readonly #demo: DemoCluster
  readonly #servers: Server[] = []
  readonly #devices = new Set<Attached>()
  #count = 0

  constructor(demo: DemoCluster) {
    this.#demo = demo
  }

  /** Returns the directory that stands for `/dev/shoal` on a peer. */
  linkDir(peer: string): string {
    return join(this.#demo.dir, 'hosts', peer, 'dev')
  }

  /** Serves the peer's API on a unix socket, and returns its path. */
  async listen(peer: string): Promise<string> {
    const path = join(this.#demo.dir, 'hosts', peer, 'run/shoal.sock')
    mkdirSync(join(path, '..'), { recursive: true })
    const server = createServer((request, response) => void this.#handle(peer, request, response))
    this.#servers.push(server.listen(path))
    await once(server, 'listening')
    return path
  }

  /** Serves the peer's remote API under a certificate of its own. The peer still checks the tokens. */
  async listenRemotely(peer: string): Promise<{ url: string; caFile: string }> {
    const [keyFile, caFile] = ['key', 'crt'].map(kind =>
      join(this.#demo.dir, `proxy-${peer}.${kind}`),
    )
    const subject = ['-subj', '/CN=proxy', '-addext', 'subjectAltName=IP:127.0.0.1']
    const newKey = [
      '-newkey',
      'ec',
      '-pkeyopt',
      'ec_paramgen_curve:P-256',
      '-nodes',
      '-keyout',
      keyFile!,
    ]
    await tool('openssl', 'req', '-x509', ...newKey, ...subject, '-out', caFile!)
    const keys = { key: readFileSync(keyFile!), cert: readFileSync(caFile!) }
    const server = createTlsServer(
      keys,
      (request, response) => void this.#handle(peer, request, response),
    )
    this.#servers.push(server.listen(0, '127.0.0.1'))
    await once(server, 'listening')
    return { url: `https://127.0.0.1:${(server.address() as AddressInfo).port}`, caFile: caFile! }
  }

  /** Returns the volumes that have a device, as `PEER:VOLUME`. */
  attached(): string[] {
    return [...this.#devices].map(one => `${one.peer}:${one.volume}`).sort()
  }

  async close(): Promise<void> {
    for (const server of this.#servers) server.close().closeAllConnections()
    // A failed test may have left file systems on the devices.
    for (const { dir, type } of (await ownMounts()).reverse())
      if (dir.startsWith(`${this.#demo.dir}/`) && !type.startsWith('fuse'))
        await tool('umount', '--lazy', dir)
    for (const device of this.#devices) await this.#remove(device, true)
  }

  async #handle(entry: string, request: IncomingMessage, response: ServerResponse) {
    try {
      const body = await text(request)
      const peer = (request.headers[peerHeader] as string | undefined) ?? entry
      const upstream = this.#upstream(entry, request)
      const own = await this.#intercept(new ApiClient(upstream).onPeer(peer), peer, request, body)
      if (own !== undefined) return void response.end(JSON.stringify(own))
      const { host, authorization, ...headers } = request.headers
      const reply = await openRequest(
        upstream,
        { method: request.method, path: request.url, headers },
        body,
      )
      const content = await text(reply)
      if (request.url!.includes('/resize') && reply.statusCode === 200) {
        const { name, size } = JSON.parse(content)
        await this.#grow(name, size)
      }
      response.writeHead(reply.statusCode!, { 'content-type': 'application/json' }).end(content)
    } catch (thrown) {
      const problem = toProblem(toShoalError(thrown))
      response.writeHead(problem.status).end(JSON.stringify(problem))
    }
  }

  #upstream(peer: string, { headers, socket }: IncomingMessage): Upstream {
    const { server, url, ca_file } = this.#demo.peer(peer)
    if (!('encrypted' in socket)) return server.replace(/^unix:/, '')
    return { url, token: headers.authorization?.split(' ')[1], ca: readFileSync(ca_file, 'utf8') }
  }

  /** Returns the reply to a request that concerns devices, or undefined to pass the request on. */
  async #intercept(api: ApiClient, peer: string, { method, url }: IncomingMessage, body: string) {
    const { pathname, searchParams } = new URL(url!, 'http://proxy')
    const [, , collection, name, action] = pathname.split('/').map(decodeURIComponent)
    if (collection === 'volumes' && action === 'release') {
      const target = JSON.parse(body || '{}').peer ?? peer
      const device = this.#find(target, name!)
      // The peer refuses to release an export that is still connected, as it would a busy device.
      if (device && !(await device.loop.isBusy()) && (await this.#isUp(target)))
        await this.#remove(device, false)
    }
    // A real device has no export, and a volume with one is not mounted.
    if (collection === 'exports' && method === 'GET')
      return (await api.call('export.list')).filter(one => !this.#find(peer, one.volume))
    if (collection !== 'devices') return undefined
    if (method === 'POST') return this.#attach(api, peer, JSON.parse(body))
    if (method === 'GET') return this.#list(peer)
    await this.#detach(api, peer, name!, searchParams.get('force') === 'true')
    return null
  }

  #find(peer: string, volume: string): Attached | undefined {
    return [...this.#devices].find(one => one.peer === peer && one.volume === volume)
  }

  #api(peer: string): ApiClient {
    return apiOf(this.#demo.peer(peer).server)
  }

  #isUp(peer: string): Promise<boolean> {
    return this.#api(peer)
      .call('device.list')
      .then(
        () => true,
        () => false,
      )
  }

  async #attach(api: ApiClient, peer: string, body: Contract['device.attach']['body']) {
    const { volume, takeover, handover_from, transient, read_only } = body
    const { uri } = await api.call('export.create', {
      body: { volume, kind: 'nbd', takeover, handover_from, transient },
    })
    if (!this.#find(peer, volume)) {
      const loop = new LoopDevice(join(this.#demo.dir, 'hosts', `loop-${++this.#count}`), uri)
      await loop.start(await this.#sizeOf(peer, volume), read_only || volume.includes('@'))
      const { generation } = (await this.#api(peer).call('device.list')).find(
        one => one.volume === volume,
      )!
      this.#devices.add({ peer, volume, loop, generation })
      mkdirSync(this.linkDir(peer), { recursive: true })
      symlinkSync(loop.path, join(this.linkDir(peer), volume))
    }
    return (await this.#list(peer)).find(one => one.volume === volume)
  }

  async #sizeOf(peer: string, name: string): Promise<number> {
    const input = { params: { name }, query: { usage: false, current: true } }
    return (await this.#api(peer).call(name.includes('@') ? 'snapshot.show' : 'volume.show', input))
      .size
  }

  async #list(peer: string): Promise<Device[]> {
    const served = await this.#api(peer).call('device.list')
    const view = async ({ volume, loop: { path }, generation }: Attached) => {
      const isCurrent = served.some(
        one => one.volume === volume && one.generation === generation && one.state !== 'fenced',
      )
      const state = isCurrent ? 'active' : 'fenced'
      const fixed = { kind: 'ublk', reason: null, resize_error: null, clients: 0 }
      return {
        volume,
        path,
        device: join(this.linkDir(peer), volume),
        state,
        generation,
        size: await deviceBytes(path),
        ...fixed,
      }
    }
    return Promise.all([...this.#devices].filter(one => one.peer === peer).map(view))
  }

  async #detach(api: ApiClient, peer: string, volume: string, force: boolean): Promise<void> {
    const device = this.#find(peer, volume)
    if (!device) throw new ShoalError('conflict', `${volume} is not attached here`)
    if (!force && (await device.loop.isBusy())) throw new ShoalError('busy', `${volume} is in use`)
    await this.#remove(device, force)
    await api.call('volume.release', { params: { name: volume }, body: { peer, force } })
  }

  async #remove(device: Attached, force: boolean): Promise<void> {
    const { peer, volume, loop } = device
    this.#devices.delete(device)
    rmSync(join(this.linkDir(peer), volume), { force: true })
    await loop.remove()
    if (force) return
    const isIdle = async () =>
      (await this.#api(peer).call('device.list')).every(
        one => one.volume !== volume || one.clients === 0,
      )
    await until('the end of the connection', isIdle)
  }

  async #grow(volume: string, sizeBytes: number): Promise<void> {
    for (const { peer, loop } of [...this.#devices].filter(one => one.volume === volume)) {
      await this.#sizeOf(peer, volume)
      await loop.grow(sizeBytes)
    }
  }
}
