// Tests the machine and cluster checks of `shoal doctor`.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { ClusterState } from '../../../src/data/state.ts'
import type { Attempts } from '../../../src/services/doctor/attempts.ts'
import { sortBySeverity } from '../../../src/services/doctor/check.ts'
import { type ClusterFacts, clusterChecks } from '../../../src/services/doctor/cluster-checks.ts'
import { type Machine, readMachine } from '../../../src/services/doctor/machine.ts'
import { machineChecks } from '../../../src/services/doctor/machine-checks.ts'
import { applyCommand } from '../../helpers/fixtures/apply-command.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'

const doctor = suite('doctor')

const healthy: Machine = {
  kernel: '6.18.2-amd64',
  isRoot: true,
  hypervisor: null,
  ioUringDisabled: 0,
  hasUblk: true,
  hasNbd: true,
  swapCount: 0,
  swapMaxBytes: null,
  memoryBytes: 2 ** 34,
  openFilesMax: 65536,
  isolatedMounts: [],
  dir: { path: '/var/lib/shoal', fileSystem: 0xef53, freeBytes: 2 ** 33 },
}

const confinement = [{ layer: 'landlock', operation: 'create other files', is_refused: true }]
const succeeded: Attempts = { ioUring: null, ublk: null, directory: null, confinement }

const machineFindings = (machine: Partial<Machine>, attempts: Partial<Attempts> = {}) =>
  machineChecks({ ...healthy, ...machine }, { ...succeeded, ...attempts })
    .filter(check => check.result !== 'ok')
    .map(check => `${check.result} ${check.name}`)

doctor('a confinement that is incomplete, unchecked or turned off is reported', () => {
  const find = (attempts: Attempts['confinement'], isConfined = true) =>
    machineChecks(healthy, { ...succeeded, confinement: attempts }, isConfined).find(
      check => check.name === 'confinement',
    )!
  const incomplete = find([{ ...confinement[0]!, is_refused: false }])
  assert.match(
    JSON.stringify(incomplete),
    /note.*without landlock, so it can create other files.*lsm=/,
  )
  assert.equal([find('it was killed').result, find(confinement, false).result], ['warn', 'warn'])
})

doctor('a healthy machine passes, and each problem is reported', () => {
  assert.equal(machineFindings({}), [])
  assert.equal(machineFindings({}, { ioUring: { why: 'EPERM', isRefused: true } }), [
    'error io_uring',
  ])
  assert.equal(machineFindings({}, { ublk: 'EPERM' }), ['note devices'])
  assert.equal(machineFindings({}, { directory: 'EROFS' }), ['error directory'])
  const [disabled] = machineChecks(
    { ...healthy, ioUringDisabled: 2 },
    { ...succeeded, ioUring: { why: 'EPERM', isRefused: true } },
  )
  assert.match(disabled!.next!, 'kernel.io_uring_disabled=0')
  assert.equal(machineFindings({ kernel: '6.12.1' }), ['note devices'])
  assert.equal(machineFindings({ kernel: '10.0' }), [])
  assert.equal(machineFindings({ hasUblk: false }), ['note devices'])
  assert.equal(machineFindings({ isolatedMounts: ['/srv/db'] }), ['warn mounts'])
  assert.equal(machineFindings({ swapCount: 1 }), ['warn swap'])
  assert.equal(machineFindings({ swapCount: 1, swapMaxBytes: 0 }), [])
  assert.equal(machineFindings({ openFilesMax: 1024 }), ['warn open_files'])
  assert.equal(machineFindings({ dir: { ...healthy.dir, fileSystem: 0x01021994 } }), [
    'error directory',
  ])
  assert.equal(machineFindings({ dir: { ...healthy.dir, fileSystem: 0x6969 } }), ['warn directory'])
  assert.equal(machineFindings({ dir: { ...healthy.dir, freeBytes: 2 ** 20 } }), ['warn room'])
})

const clusterFindings = (
  change: (state: ClusterState) => void,
  more: Partial<ClusterFacts> = {},
) => {
  const state = threePeers()
  change(state)
  const facts = {
    state,
    self: 1,
    memoryBytes: 2 ** 29,
    memoryWantedBytes: 2 ** 29,
    machineBytes: 2 ** 34,
    stores: [],
    files: new Map(),
    exposedFiles: [],
    layers: [],
    failedLinks: [],
    narrowPaths: [],
    ...more,
  }
  return clusterChecks(facts).filter(check => check.result !== 'ok')
}
const noChange = () => undefined

doctor('an ordinary cluster has no findings', () => {
  assert.equal(clusterFindings(noChange), [])
})

doctor('notes a client address in a replication network', () => {
  const withPortalAt = (address: string) =>
    clusterFindings(state => {
      const body = JSON.stringify({ replication: ['10.0.1.0/24', 'fd00::/64'], fallback: [] })
      const writes = [{ key: 'networks/cluster', expected: 0, volume: null, body }]
      applyCommand(state, { type: 'write_documents', writes })
      state.iscsi.portals.push({ peer: 1, address, report: null })
    }).map(check => check.message)
  assert.equal(withPortalAt('10.0.2.1:3260'), [])
  assert.match(withPortalAt('10.0.1.1:3260').join(), /^clients connect to 10\.0\.1\.1, in a/)
  assert.match(withPortalAt('[fd00::1]:3260').join(), 'fd00::1')
})

doctor('says how many disk reads more memory would save', () => {
  const busy = {
    reads: 1e6,
    index_misses: 2e4,
    checksum_misses: 5e5,
    memory_for_all_metadata: 2 ** 30,
  }
  const findings = (...stores: ClusterFacts['stores']) => clusterFindings(noChange, { stores })
  const [note] = findings(busy, { ...busy, checksum_misses: 3e5 }, {})
  assert.equal(note!.result, 'note')
  assert.match(note!.message, '512MiB for disks: every 100 reads took 42 more disk reads')
  assert.match(note!.next!, 'set data.memory to 1GiB')
  assert.equal(findings({ ...busy, checksum_misses: 5e4 }), [], 'the working set fits')
  assert.equal(findings({ ...busy, memory_for_all_metadata: 2 ** 28 }), [], 'everything fits')
  const followed = { ...busy, memory_for_all_metadata: 2 ** 29 + 2 ** 20 }
  assert.equal(findings(followed), [], 'the advice has been followed')
  assert.equal(findings({ ...busy, reads: 1000 }), [], 'the caches are still filling')
})

doctor('reports unsuitable memory budgets, disks and addresses', () => {
  const names = (checks: readonly { result: string; name: string }[]) =>
    checks.map(check => `${check.result} ${check.name}`)
  const [large] = clusterFindings(noChange, { memoryBytes: 2 ** 40 })
  assert.match(large!.message, 'the budget is 1TiB, but the machine has 16GiB')
  const [small] = clusterFindings(noChange, { memoryWantedBytes: 3 * 2 ** 30 })
  assert.match(small!.message, /512MiB, but full disks need 3GiB: .* reads get slower/)
  assert.match(small!.next!, '3GiB')
  const [uneven] = clusterFindings(noChange, { memoryWantedBytes: 30e12 / 8192 })
  assert.match(uneven!.next!, 'to 3493MiB', 'the configuration refuses 3.41GiB')
  const files = new Map([
    [1, 7],
    [4, 7],
  ])
  assert.match(clusterFindings(noChange, { files })[0]!.message, 'disk 1, 4: backed by a file')
  assert.match(clusterFindings(noChange, { files })[0]!.message, 'would fail together')
  const [open] = clusterFindings(noChange, { exposedFiles: ['/srv/disk1'] })
  assert.is(open!.name, 'files of disks')
  assert.is(open!.next, 'chmod 600 /srv/disk1')
  const loopback = (state: ClusterState) => {
    state.peers[0]!.addresses = [{ role: 'data', address: '127.0.0.1:7440' }]
  }
  assert.equal(names(clusterFindings(loopback)), ['error addresses'])
})

doctor('this machine can be read, and results are sorted by severity', async () => {
  const machine = await readMachine('/var/lib/shoal/not/there/yet')
  assert.ok(machine.memoryBytes > 2 ** 20 && machine.dir.freeBytes > 0)
  const order = sortBySeverity(
    machineChecks({ ...healthy, swapCount: 1 }, { ...succeeded, directory: 'EROFS' }),
  )
  assert.equal(
    order.slice(0, 3).map(check => check.result),
    ['error', 'warn', 'ok'],
  )
})

doctor.run()
