// Removes the IP address of an iSCSI portal and of an NBD export from a running host, as a renumbering
// of its network does. The status must report both listeners, until the address returns.
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { TlsCluster } from '../../helpers/cluster/tls-cluster.ts'
import { requireRoot } from '../../helpers/require-root.ts'

requireRoot('adding an address to the loopback interface')

const test = suite('lost address')
const cluster = new TlsCluster()
const { demo } = cluster
const host = '192.0.2.77'
const changeAddress = (verb: 'replace' | 'delete') =>
  tool('ip', 'address', verb, `${host}/32`, 'dev', 'lo')

/** Waits until the status has a finding `listen_failed` with this text, or none if it is undefined. */
function awaitFinding(text: string | undefined) {
  return demo.waitFor(text ?? 'working listeners', ({ reasons }) => {
    const failed = reasons.filter(one => one.code === 'listen_failed')
    return text === undefined ? failed.length === 0 : failed.some(one => one.message.includes(text))
  })
}

async function loseAndRegainAddress(listener: string): Promise<void> {
  await changeAddress('delete')
  await awaitFinding(`${listener}: the host no longer has the address ${host}`)
  await changeAddress('replace')
  await awaitFinding(undefined)
}

before(test, async () => {
  await changeAddress('replace')
  await cluster.start(1)
})
test.after(async () => {
  await demo.down()
  await changeAddress('delete').catch(() => undefined)
})

test('an iSCSI portal is reported while its address is gone', async () => {
  await demo.json('p1', 'peer', 'set', 'p1', '--iscsi-portal', `${host}:3260`)
  await loseAndRegainAddress(`iSCSI on ${host}:3260`)
  await demo.json('p1', 'peer', 'set', 'p1', '--iscsi-portal', 'none')
})

test('an NBD export is reported while its address is gone, and serves again afterwards', async () => {
  cluster.address = `${host}:10809`
  await cluster.export('second', 'a')
  await loseAndRegainAddress(`NBD on ${cluster.address}`)
  await tool('nbdinfo', '--size', cluster.uri('a', 'second'))
})

test.run()
