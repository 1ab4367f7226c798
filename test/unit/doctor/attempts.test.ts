// Tests that `shoal doctor` notices operations that fail although every setting allows them.
import { spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { type AddressInfo, createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import { tryLinks, tryMachine } from '../../../src/doctor/attempts.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { shoalPath } from '../../helpers/run-shoal.ts'

/**
 * Executes its arguments under a seccomp filter that answers the three io_uring calls (425 to 427 on
 * all architectures) with EPERM, as container runtimes do.
 */
const withoutIoUring = `
my ($prctl, $no_new_privs, $set_seccomp) = (${process.arch === 'x64' ? 157 : 167}, 38, 22);
my $filter = pack '(SCCL)*',
  0x20, 0, 0, 0,        # load the number of the call
  0x35, 0, 2, 425,      # below 425: allow
  0x25, 1, 0, 427,      # above 427: allow
  6, 0, 0, 0x50001,     # EPERM
  6, 0, 0, 0x7fff0000;  # allow
my $program = pack 'S x6 P', 5, $filter;
syscall($prctl, $no_new_privs, 1, 0, 0, 0) == 0 or die $!;
syscall($prctl, $set_seccomp, 2, $program) == 0 or die $!;
exec @ARGV`

test('a seccomp filter that forbids io_uring is an error', () => {
  const doctor = [shoalPath, 'doctor', '--server', 'unix:/none', '--dir', tmpdir()]
  const { stdout, stderr } = spawnSync('perl', ['-e', withoutIoUring, ...doctor])
  assert.match(
    `${stdout}${stderr}`,
    /^error +io_uring +.*io_uring_setup.*not permitted.*\n.*seccomp/m,
  )
})

test('io_uring works here, and a directory that rejects writes is noticed', async () => {
  const attempts = await tryMachine('/sys/shoal')
  assert.is(attempts.ioUring, null)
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
