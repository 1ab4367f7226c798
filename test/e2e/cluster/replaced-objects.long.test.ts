// Runs every command that can ask for a confirmation on a terminal, and gives the name of its object to
// another while the prompt is open, or adds to what the prompt has listed. Nothing may change. A new
// command with --confirm must be listed here.
// The commands that need a drive or a backup run on a real peer, and the others on the API alone.
import { execFileSync } from 'node:child_process'
import {
  copyFileSync,
  mkdirSync,
  renameSync,
  rmSync,
  symlinkSync,
  truncateSync,
  writeFileSync,
} from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { loadCommands } from '../../../src/cli/main.ts'
import { packageRoot } from '../../../src/common/version.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { projects } from '../../../src/state/documents/projects.ts'
import { tokenCreators } from '../../../src/state/documents/token-uses.ts'
import { type Workload, workloadsOf, workloadWrite } from '../../../src/state/exports/workloads.ts'
import { before } from '../../helpers/before.ts'
import { createVolume } from '../../helpers/cluster/api.ts'
import { Site } from '../../helpers/cluster/site.ts'
import { type ApiFixture, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { addDisk, addPeer, makePolicy, makeVolume } from '../../helpers/fixtures/cluster-fixture.ts'
import { populate, routeCluster } from '../../helpers/fixtures/route-requests.ts'
import { confirmAfter } from '../../helpers/prompt.ts'
import { until } from '../../helpers/until.ts'
import { digestOf } from '../../unit/gossip/fixtures.ts'

const test = suite('objects that are replaced during a prompt')

type Replacement = (state: ClusterState, fixture: ApiFixture) => unknown

const named = <T extends { name: string }>(rows: T[], name: string): T =>
  rows.find(one => one.name === name)!

/** The successor is a copy, so the command would succeed on it. */
const volume =
  (name: string): Replacement =>
  state => {
    const old = named(state.volumes, name)
    const id = Math.max(...state.volumes.map(one => one.id)) + 1
    state.volumes.push({ ...structuredClone(old), id, lineage: makeVolume(id, name).lineage })
    if (old.recycled === null) old.name = 'former'
  }
const peer =
  (name: string): Replacement =>
  state => {
    named(state.peers, name).name = 'former'
    addPeer(state, name)
  }
const policy: Replacement = state => {
  const old = named(state.policies, 'default')
  state.policies.push({ ...makePolicy(9, 'default'), pgs: old.pgs })
  old.name = 'former'
}
const mirror: Replacement = state => void named(state.sites.mirrors, 'twin').created_ms++
const target: Replacement = state => {
  named(state.sites.targets, 'vault').place = { type: 'directory', path: '/another' }
}
const project: Replacement = async (_, { cluster }) => {
  await cluster.change(state => {
    const old = projects.get(state, 'shop')!
    return projects.write(state, 'shop', { ...old, id: old.id! + 1 })
  })
}
const changeService =
  (change: (old: Workload) => Partial<Workload>): Replacement =>
  (_, { cluster }) =>
    cluster.change(state => {
      const old = workloadsOf(state).find(one => one.settings.protocol.name === 'app')!
      return workloadWrite(state, old, { ...old, ...change(old) })
    })
const service = changeService(() => ({ identity: 'f'.repeat(32) }))
const account = { user: 'ada', account: 'a'.repeat(12) }
async function createLastingToken(name: string, { api, cluster }: ApiFixture): Promise<void> {
  await api.call('token.create', { body: { name, role: 'viewer', ttl_ms: 60_000 } })
  await cluster.change(state => {
    const hash_start = named(state.api_tokens, name).hash.slice(0, 16)
    return tokenCreators.write(state, name, { ...account, hash_start })
  })
}
const lastingToken: Replacement = async (_, fixture) => {
  await fixture.api.call('token.revoke', { params: { name: 'ci' } })
  await createLastingToken('ci', fixture)
}
const reservation: Replacement = (state, { cluster }) =>
  cluster.change(() => ({
    type: 'hold_name',
    claim: { kind: 'nbd', name: 'old', owner: state.held_names.length + 1 },
  }))

const lostGroup: Replacement = state => {
  const [pg] = named(state.policies, 'default').pgs
  Object.assign(pg!, {
    in_sync: [3],
    out: [1, 2].map(disk => ({ disk, out_at: disk, full: false })),
  })
  named(state.peers, 'p3').state = 'down'
}
const exportOnP2: Replacement = (state, { data }) =>
  data.apply({
    type: 'create_export',
    volume: named(state.volumes, 'plain').id,
    peer: 2,
    endpoint: { type: 'nbd_unix', path: '/run/shoal/nbd.sock' },
    owner: { type: 'operator' },
  })
const busyProject: Replacement = async (_, { api }) => {
  await createVolume(api, 'new', 2 ** 20)
  await api.call('export.create', { body: { volume: 'new', kind: 'nbd' } })
}
const diverged: Replacement = state => {
  named(state.sites.mirrors, 'twin').state.is_diverged = true
}
const secondary: Replacement = state => {
  Object.assign(named(state.sites.mirrors, 'twin').state, {
    role: 'secondary',
    base: { id: 'point', taken_ms: state.time_ms, is_final: false },
  })
}
const drainingP4: Replacement = state => {
  named(state.peers, 'p4').state = 'draining'
  addDisk(state, 4)
  state.disks.at(-1)!.class = 'hdd'
}
const enabledService = changeService(old => ({ settings: { ...old.settings, is_enabled: true } }))

const hardDisk =
  (fields: Partial<ClusterState['disks'][number]>): Replacement =>
  state => {
    addDisk(state, 4)
    Object.assign(state.disks.at(-1)!, { class: 'hdd', ...fields })
  }
/** A fourth disk that gets no data until it grows, or the others are too few. */
const tinyDisk =
  (peer: number): Replacement =>
  (state, fixture) => {
    named(state.policies, 'default').failure_domain = 'rack'
    return hardDisk({ peer, size_bytes: 2 ** 20, weight: 1 })(state, fixture)
  }
const withoutWeakPolicy: Replacement = (_, { api }) =>
  api.call('policy.delete', { params: { name: 'weak' } })

const branch: Replacement = (_, { api }) =>
  api.call('volume.clone', { params: { name: 'db@s' }, body: { names: ['branch'], policy: null } })

/** For each command: a line that asks, the replacement, and what the cluster needs before that. */
const lines: Record<string, [string, Replacement, Replacement?]> = {
  'export create': ['--from p2 --takeover', peer('p2'), exportOnP2],
  'export reserved release': ['--older-than 0s', reservation, reservation],
  'mirror demote': ['twin --force', mirror, diverged],
  'mirror promote': ['twin --force', mirror, secondary],
  'peer drain': ['p2 --exports-to p1', peer('p2'), exportOnP2],
  'peer maintenance': ['p2 on --exports-to p1', peer('p2'), exportOnP2],
  'peer set': ['p1,p2 --domain rack=r1', peer('p2'), tinyDisk(4)],
  'peer undrain': ['p4', peer('p4'), drainingP4],
  'policy recover': ['default --allow-data-loss', policy, lostGroup],
  'project suspend': ['shop', project, busyProject],
  'service delete': ['app', service, enabledService],
  'token revoke': ['ada --user', lastingToken, lastingToken],
  'volume recover': ['plain --allow-data-loss', volume('plain'), lostGroup],
  apply: ['FILE', volume('plain')],
  'backup target add': ['vault file:///other --replace --no-encrypt', target],
  'backup target remove': ['vault', target],
  bench: ['plain --rw randwrite', volume('plain')],
  'mirror delete': ['twin', mirror],
  'peer remove': ['p4', peer('p4')],
  'peer replace': ['p3 p4', peer('p3')],
  'policy set': ['default --replicas 1', policy],
  'project delete': ['shop --with-volumes', project],
  'schedule add': ['--volume saved --every 1h --keep 1h', volume('saved')],
  'service rehearse': ['app', service],
  'snapshot delete': ['db@s', volume('db')],
  'snapshot rollback': ['db@s', volume('db')],
  'volume clear-lost': ['db', volume('db')],
  'volume delete': ['plain', volume('plain')],
  'volume purge': ['gone', volume('gone~2')],
  'volume reservation clear': ['lun', volume('lun')],
  'volume reset': ['branch', volume('branch'), branch],
  'volume resize': ['plain 50TiB', volume('plain')],
  'volume set': ['plain --policy weak', volume('plain')],
}

const newSnapshot: Replacement = (_, { api }) =>
  api.call('snapshot.create', {
    body: { snapshots: ['plain@late'], keep_ms: null, lock_ms: null, freeze: false },
  })
/** The risks of a change for the default policy now apply to a second policy too. */
const secondPolicy: Replacement = state => {
  named(state.volumes, 'plain').policy = named(state.policies, 'spare').id
}
const secondToken: Replacement = (_, fixture) => createLastingToken('csi', fixture)
const secondExport: Replacement = async (_, { api }) => {
  await createVolume(api, 'newer', 2 ** 20)
  await api.call('export.create', { body: { volume: 'newer', kind: 'nbd' } })
}

/** Lines whose prompt lists what would be harmed, what adds to that list, and the preparation. */
const listingLines: [string, string, Replacement, Replacement?][] = [
  ['disk drain', '1', secondPolicy, tinyDisk(4)],
  ['disk remove', '1 --force --allow-degraded', secondPolicy, withoutWeakPolicy],
  ['disk resize', '4 --size 4GiB', secondPolicy, tinyDisk(1)],
  ['disk set', '4 --weight 1', secondPolicy, hardDisk({ weight: 0 })],
  ['disk undrain', '4', secondPolicy, hardDisk({ state: 'draining' })],
  ['project suspend', 'shop', secondExport, busyProject],
  ['token revoke', 'ada --user', secondToken, lastingToken],
  ['volume delete', 'plain --purge', newSnapshot],
  ['volume set', 'plain --encrypt --delete-snapshots', newSnapshot],
]

const site = new Site()
const drive = (): string => join(site.dir, 'drive')
/** Another drive appears at the path. */
const swapDrive = (): void => {
  copyFileSync(drive(), `${drive()}.new`)
  renameSync(`${drive()}.new`, drive())
}
const formerDisk = async (): Promise<void> => {
  swapDrive()
  await site.run(`disk add ${drive()}`)
  await site.run('disk drain 2 --confirm 2')
  await until('the removal', () => site.run('disk remove 2 --confirm 2').then(Boolean))
  await until('the release', async () =>
    (await site.shoal('p1', 'disk', 'erase', drive())).stderr.includes('--confirm'),
  )
}
const lostCluster = async (): Promise<void> => {
  const old = new Site()
  try {
    await old.up('--peers', '1', '--disk-size', '256MiB', '--no-volume')
    await old.run(`backup target add nas file://${site.dir}/nas --no-encrypt`)
    await createVolume(old.api, 'lost', 2 ** 20)
    await old.run('schedule add nightly --all --to nas --every 1d --keep 7d')
    await until('the configuration', async () =>
      (await site.run('backup restore nas --cluster --dry-run')).includes('lost'),
    )
  } finally {
    await old.down()
  }
}
/** `qualify` takes only a block device. */
const loopDevices: string[] = []
const swapLoopDevice = (): void => {
  loopDevices.push(execFileSync('losetup', ['-f', '--show', drive()], { encoding: 'utf8' }).trim())
  rmSync(`${drive()}.link`, { force: true })
  symlinkSync(loopDevices.at(-1)!, `${drive()}.link`)
}
const swapTarget = async (): Promise<void> => {
  mkdirSync(join(site.dir, 'other'))
  await site.run(`backup target add nas file://${site.dir}/other --no-encrypt --replace`)
}
const unprotectedVolume = async (): Promise<void> => {
  await site.run('volume create web --size 1MiB --label gold=yes')
  await site.run('schedule add gold --label gold=yes --every 1d --keep 7d')
  await until('a snapshot', async () => (await site.snapshotsOf('web')).length > 0)
  await site.api.call('volume.label', { params: { name: 'web' }, body: { labels: { gold: null } } })
  await until('the debt', async () =>
    (await site.run('schedule release --all --dry-run')).includes('web'),
  )
}
const swapVolume = async (): Promise<void> => {
  await site.run('volume rename web former')
  await createVolume(site.api, 'web', 2 ** 20)
}

/** The same for a real peer, in this order. */
const realLines: Record<string, [string, () => unknown, (() => unknown)?]> = {
  'backup delete': ['nas/db', () => site.backUp('db', 'nas')],
  'backup restore': ['nas --cluster', swapTarget, lostCluster],
  'cache add': ['DRIVE --wipe', swapDrive],
  'disk add': ['DRIVE --wipe', swapDrive],
  'disk replace': ['1 DRIVE --wipe', swapDrive],
  qualify: ['--drive DRIVE.link', swapLoopDevice, swapLoopDevice],
  'disk erase': ['DRIVE', swapDrive, formerDisk],
  'schedule release': ['--all', swapVolume, unprotectedVolume],
}

// These name only the cluster, whose name cannot pass to another, or files that they only rename.
const others = /^cluster |^service allow$/

async function startCluster(): Promise<ApiFixture> {
  const fixture = await startApi(data => Object.assign(data, { state: routeCluster(), selfId: 1 }))
  await populate(fixture)
  await fixture.api.call('policy.create', { body: { name: 'weak', copies: 1 } as never })
  await fixture.mutate(state => {
    named(state.sites.targets, 'vault').is_encrypted = true
  })
  // The free space is known only once the other peers have reported their disks.
  for (const { id, peer } of fixture.data.state!.disks) {
    const digest = digestOf(0)
    const disk = { ...digest.disks[0]!, id, used_bytes: 0, free_bytes: 2 ** 32 }
    fixture.peer.recordDigest(peer, { ...digest, disks: [disk] })
  }
  return fixture
}

const fixtureLines = [
  ...Object.entries(lines).map(([command, line]) => [command, ...line] as const),
  ...listingLines,
]

test('every command with --confirm is listed', async () => {
  const { commands } = await loadCommands(packageRoot, 'source')
  const asking = commands
    .filter(one => 'confirm' in one.flags)
    .map(one => one.id.replaceAll(':', ' '))
  const listed = new Set([...fixtureLines.map(([name]) => name), ...Object.keys(realLines)])
  assert.equal(asking.filter(name => !others.test(name)).sort(), [...listed].sort())
})

function assertRefused({ code, output }: { code: number; output: string }): void {
  assert.is.not(code, 0, output)
  assert.match(output, /is not the one that you were shown|which you were not shown/, output)
}

for (const [command, words, replace, prepare] of fixtureLines) {
  test(`${command} ${words} changes nothing`, async () => {
    const fixture = await startCluster()
    const apply = async (change?: Replacement) => {
      await change?.(fixture.data.state!, fixture)
      await fixture.mutate(() => undefined)
    }
    const file = join(fixture.dir, 'cluster.toml')
    writeFileSync(file, 'volume = [{ name = "plain", policy = "weak" }]')
    const line = `${command} ${words.replace('FILE', file)}`
    try {
      await apply(prepare)
      let proposed = 0
      const result = await confirmAfter(fixture.api.socketPath, line, async () => {
        await apply(replace)
        proposed = fixture.data.proposals.length
      })
      assertRefused(result)
      assert.equal(fixture.data.proposals.slice(proposed), [])
    } finally {
      await fixture.close()
    }
  })
}

before(test, async () => {
  await site.up('--peers', '1', '--disk-size', '256MiB', '--no-volume')
  await createVolume(site.api, 'db', 2 ** 20)
  mkdirSync(join(site.dir, 'nas'))
  await site.run(`backup target add nas file://${site.dir}/nas --no-encrypt`)
  await site.backUp('db', 'nas')
  writeFileSync(drive(), '')
  truncateSync(drive(), 256 * 2 ** 20)
})
test.after(() => {
  for (const device of loopDevices) execFileSync('losetup', ['-d', device])
  return site.down()
})

for (const [command, [words, replace, prepare]] of Object.entries(realLines)) {
  test(`${command} changes nothing`, async () => {
    await prepare?.()
    const line = `${command} ${words.replace('DRIVE', drive())}`
    assertRefused(await confirmAfter(site.peer('p1').server, line, replace))
  })
}

test.run()
