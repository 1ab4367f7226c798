// A demo cluster whose first peer exports the volume "img" over NBD with TLS to the host "a". The host
// "b" has no access at first.
import { join } from 'node:path'
import { freeAddress } from '../free-address.ts'
import { until } from '../until.ts'
import { apiOf, createVolume } from './api.ts'
import { DemoCluster } from './demo-cluster.ts'

/** The cluster, and the address of its exports. */
export class TlsCluster {
  readonly demo = new DemoCluster()
  address = ''

  api(peer = 'p1') {
    return apiOf(this.demo.peer(peer).server)
  }

  async start(peers: number): Promise<void> {
    const { demo } = this
    await demo.up('--no-volume', '--peers', `${peers}`)
    await until('a CA', async () => (await this.api().call('remote.show')).ca !== null)
    for (const name of ['a', 'b'])
      await demo.json('p1', 'host', 'create', name, '--tls-dir', join(demo.dir, name))
    // The peer's certificate does not cover this address yet.
    this.address = await freeAddress('127.0.0.2')
    await this.export('img', 'a')
  }

  /** Creates a volume of 8 MiB, and exports it to one host. */
  async export(name: string, host: string): Promise<void> {
    await createVolume(this.api(), name, 8 << 20)
    const access = ['--listen', this.address, '--host', host]
    await this.demo.json('p1', 'export', 'create', name, '--nbd', ...access)
  }

  /** Returns the URI for a client that has the files in the demo's directory `host`. */
  uri(host: string, volume = 'img', address = this.address): string {
    return `nbds://${address}/${volume}?tls-certificates=${join(this.demo.dir, host)}`
  }
}
