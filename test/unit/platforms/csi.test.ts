// The CSI driver's decisions. test/e2e/platforms runs it with csi-sanity and Kubernetes.

import { status } from '@grpc/grpc-js'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ApiClient } from '../../../src/api/client.ts'
import { parseHostPort } from '../../../src/common/host-port.ts'
import { createLog } from '../../../src/common/log.ts'
import { isName } from '../../../src/common/names.ts'
import { toCsiError } from '../../../src/drivers/csi/errors.ts'
import { ClaimHealth } from '../../../src/drivers/csi/kubernetes/claim-health.ts'
import { accessModes } from '../../../src/drivers/csi/messages.ts'
import { Monitor } from '../../../src/drivers/csi/monitor.ts'
import {
  chooseSize,
  parseAccess,
  parseParameters,
  shoalName,
} from '../../../src/drivers/csi/requests.ts'
import { mayAttach } from '../../../src/drivers/csi/topology.ts'
import { VolumeService } from '../../../src/drivers/csi/volume-service.ts'
import { freeAddress } from '../../helpers/free-address.ts'

const test = suite('CSI driver')

test('names that Shoal cannot hold become distinct valid ones', () => {
  assert.is(shoalName('k8s-', 'pvc-1'), 'k8s-pvc-1')
  const names = ['a', 'A', 'a b', 'a-part1', 'a'.repeat(100)].map(one => shoalName('k8s-', one))
  assert.ok(names.every(one => isName(one) && !one.endsWith('-part1')))
  assert.is(new Set(names).size, names.length)
})

test('a size is rounded up to 4 KiB, and never beyond its limit', () => {
  assert.is(chooseSize({ required_bytes: 4097, limit_bytes: 0 }, 0), 8192)
  assert.is(chooseSize({ required_bytes: 4096, limit_bytes: 0 }, 2 ** 20), 2 ** 20)
  assert.throws(() => chooseSize({ required_bytes: 4097, limit_bytes: 5000 }, 0), /needs 8192/)
})

test('unknown parameters and a file system for several nodes are refused', () => {
  assert.is(parseParameters({ policy: 'ec', 'csi.storage.k8s.io/pvc/name': 'a' }).policy, 'ec')
  assert.throws(() => parseParameters({ polcy: 'ec' }), /unknown parameter polcy/)
  const access_mode = { mode: accessModes.multiNodeMultiWriter }
  const mount = { fs_type: 'ext4', mount_flags: [] }
  assert.ok(parseAccess({ block: {}, mount: null, access_mode }).isShared)
  assert.throws(() => parseAccess({ block: null, mount, access_mode }), /one node only/)
})

test('the options of a class are strict, and must go together', () => {
  const { options } = parseParameters({ thick: 'true', iopsMax: 'none', bandwidthMax: '1MiB' })
  const limits = { bandwidth_max: 2 ** 20 }
  assert.equal(options, { encrypt: false, settings: { thick: true, iops_max: null, ...limits } })
  assert.throws(() => parseParameters({ encrypt: 'yes' }), /invalid encrypt "yes"/)
  assert.throws(() => parseParameters({ iopsMax: '0' }), /invalid iopsMax "0"/)
  assert.equal(parseParameters({ bandwidthMax: '1Mi' }).options.settings, limits)
  assert.throws(
    () => parseParameters({ encrypt: 'true', compress: 'true' }),
    /cannot be compressed/,
  )
})

test('an unreachable cluster does not pass for a deleted or detached volume', async () => {
  const service = new VolumeService(new ApiClient('/nonexistent/shoal.sock'), 'k8s-')
  const request = { volume_id: 'k8s-a', node_id: 'p1' }
  for (const method of ['DeleteVolume', 'ControllerUnpublishVolume'] as const) {
    const code = await service[method](request).catch(thrown => toCsiError(thrown).code)
    assert.is(code, status.UNAVAILABLE)
  }
})

test('a restricted client is in the topology only with the right to write to the whole prefix', () => {
  const grant = { kind: 'project', name: 'k8s-*', read_only: false } as const
  assert.ok(mayAttach(undefined, 'k8s-') && mayAttach([grant], 'k8s-a-'))
  for (const change of [
    { read_only: true },
    { name: 'k8s-a-*' },
    { kind: 'volume', name: 'k8s-a' },
  ] as const)
    assert.not(mayAttach([{ ...grant, ...change }], 'k8s-'))
})

test('a driver without a daemon is alive but not ready, and one without its socket is neither', async () => {
  const monitor = new Monitor(createLog('error').child({}, { level: 'silent' }))
  const [address, sockets] = [await freeAddress(), [import.meta.filename]]
  const probe = async (path: string) => (await fetch(`http://${address}/${path}`)).status
  await monitor.listen(parseHostPort(address)!, sockets)
  await monitor.checkConnection(new ApiClient('/nonexistent/shoal.sock'))
  assert.equal([await probe('healthz'), await probe('readyz')], [200, 503])
  sockets.push('/nonexistent/csi.sock')
  assert.is(await probe('healthz'), 503)
  monitor.close()
})

test('the metrics, which need no token, count unhealthy claims without naming them', async () => {
  const volumes = ['payroll', 'orders'].map(name => ({
    spec: {
      csi: { driver: 'shoal', volumeHandle: name },
      claimRef: { uid: name, name, namespace: 'shop' },
    },
    status: { phase: 'Bound' },
  }))
  const context = {
    kubernetes: { list: async () => volumes },
    api: { call: async () => [] },
    loops: { attempt: async () => undefined },
  }
  const health = new ClaimHealth(context as never, 'shoal')
  await health.pass()
  const text = health.metrics().join('\n')
  assert.match(text, /^shoal_csi_claim_unhealthy\{reason="\w+"\} 2$/m)
  assert.not.match(text, /payroll|orders|shop/)
})

test.run()
