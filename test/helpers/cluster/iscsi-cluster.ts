// A demo cluster of three peers that exports the volume "vm" over iSCSI on all of them.
import type { Reply } from '../../../src/api/contract.ts'
import { Initiator } from '../clients/iscsi-initiator.ts'
import { until } from '../until.ts'
import { apiOf, createPolicy } from './api.ts'
import { DemoCluster } from './demo-cluster.ts'

/** The initiators with access. `a` and `b` are libiscsi's defaults, and `qemu` needs CHAP. */
export const initiators = {
  a: 'iqn.2007-10.com.github:sahlberg:libiscsi:iscsi-test',
  b: 'iqn.2007-10.com.github:sahlberg:libiscsi:iscsi-test-2',
  /** QEMU's default for a machine without a name. */
  unnamed: 'iqn.2008-11.org.linux-kvm',
  qemu: 'iqn.2026-01.test:qemu',
}

/** The cluster, and the CHAP secret of its host "qemu". */
export class IscsiCluster {
  readonly demo = new DemoCluster()
  secret = ''

  api(peer = 'p1') {
    return apiOf(this.demo.peer(peer).server)
  }

  async start(): Promise<void> {
    const { demo } = this
    await demo.up('--no-volume', '--disk-size', '512MiB')
    await demo.waitForCluster('three voters', 'p1', cluster => cluster.may_fail === 1)
    await createPolicy(this.api(), 'small', { pg_count: 4 })
    const host = { name: 'test', initiators: [initiators.a, initiators.b, initiators.unnamed] }
    await this.api().call('host.create', {
      body: { ...host, networks: ['127.0.0.0/8'], chap: null, secret: null },
    })
    const create = ['host', 'create', 'qemu', '--initiator', initiators.qemu, '--chap']
    this.secret = (await demo.json<Reply<'host.create'>>('p1', ...create)).credentials!.secret
    await this.export('vm', 512)
  }

  /** Creates a volume of 64 MiB and exports it to both hosts. */
  async export(name: string, block_size: 512 | 4096): Promise<void> {
    const body = { name, size: 64 << 20, policy: 'small', block_size }
    await this.api().call('volume.create', { body })
    await this.demo.json('p1', 'export', 'create', name, '--iscsi', '--host', 'test,qemu')
  }

  /** Returns the path to the peer that runs the head, and another path that serves I/O. */
  async paths(name = 'vm', peer = 'p1') {
    let paths: Reply<'iscsi.show'>['paths'] = []
    const find = (state: string) => paths.find(one => one.state === state)
    await until('two paths', async () => {
      paths = (await this.api(peer).call('iscsi.show', { params: { name } })).paths
      return find('optimized') !== undefined && find('active') !== undefined
    })
    return { head: find('optimized')!, other: find('active')! }
  }

  /** Logs in as soon as the gateway accepts that. */
  async login(uri: string, initiator: string): Promise<Initiator> {
    let session: Initiator | undefined
    await until(`a login at ${uri}`, async () => {
      session = await Initiator.login(uri, initiator)
      return true
    })
    return session!
  }

  down(): Promise<void> {
    return this.demo.down()
  }
}
