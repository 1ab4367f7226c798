// Tests that `shoal doctor` notices operations that fail although every setting allows them.
import { spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { type AddressInfo, createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import { tryLinks, tryMachine } from '../../../src/services/doctor/attempts.ts'
import { withoutSystemCalls } from '../../helpers/faults/system-calls.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { shoalPath } from '../../helpers/run-shoal.ts'

test('a seccomp filter that forbids io_uring is an error', () => {
  const doctor = [shoalPath, 'doctor', '--server', 'unix:/none', '--dir', tmpdir()]
  // These are the three io_uring calls on all architectures, which container runtimes forbid.
  const [perl, ...args] = withoutSystemCalls(425, 427, 'EPERM')
  const { stdout, stderr } = spawnSync(perl!, [...args, ...doctor])
  assert.match(
    `${stdout}${stderr}`,
    /^error +io_uring +.*io_uring_setup.*not permitted.*\n.*seccomp/m,
  )
})

test('io_uring works here, and a directory that rejects writes is noticed', async () => {
  const attempts = await tryMachine('/sys/shoal')
  assert.is(attempts.ioUring, null)
  assert.ok(Array.isArray(attempts.confinement), String(attempts.confinement))
  assert.match(attempts.directory ?? '', '/sys/.shoal-doctor')
})

test('a peer is reported if none of its addresses accepts a connection', async () => {
  const server = createServer(socket => socket.destroy()).listen(0, '127.0.0.1')
  await once(server, 'listening')
  const [open, closed] = [`localhost:${(server.address() as AddressInfo).port}`, '127.0.0.1:1']
  const state = threePeers()
  for (const [index, addresses] of [[closed, open], [closed], [closed]].entries())
    state.peers[index]!.addresses = addresses.map(address => ({ role: 'data', address }))
  state.peers[2]!.state = 'down'
  const failed = await tryLinks(state).finally(() => server.close())
  assert.equal(failed, [{ peer: 'p2', role: 'data', why: '127.0.0.1:1: ECONNREFUSED' }])
})

test.run()
