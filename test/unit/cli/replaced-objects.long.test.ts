// Runs every command that can ask for a confirmation on a terminal, and gives the name of its object to
// another while the prompt is open. Nothing may change. A new command with --confirm must be listed here.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { loadCommands } from '../../../src/cli/main.ts'
import { packageRoot } from '../../../src/common/version.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { type ApiFixture, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { addPeer, makePolicy, makeVolume } from '../../helpers/fixtures/cluster-fixture.ts'
import { populate, routeCluster } from '../../helpers/fixtures/route-requests.ts'
import { shoalPath } from '../../helpers/run-shoal.ts'
import { until } from '../../helpers/until.ts'
import { digestOf } from '../gossip/fixtures.ts'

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
const project: Replacement = async (_, { api }) => {
  await api.call('project.delete', { params: { name: 'shop' } })
  await api.call('project.create', { body: { name: 'shop', prefix: 'n' } })
}
const service: Replacement = async (_, { api }) => {
  await api.call('service.delete', { params: { name: 'app' } })
  const body = {
    name: 'app',
    kind: 'nbd',
    volumes: ['plain'],
    enabled: false,
    address: '10.0.0.53/24',
  }
  await api.call('service.create', { body: body as never })
}

/** A command line that asks, for each command. */
const lines: Record<string, [string, Replacement]> = {
  apply: ['FILE', volume('plain')],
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
  'volume resize': ['plain 50TiB', volume('plain')],
  'volume set': ['plain --policy weak', volume('plain')],
}

const others = [
  // These name a path, the ID of a disk, or the cluster.
  /^(cache|cluster|disk) |^qualify$/,
  // These ask only about what the fixture lacks: lost data, a real backup, a second cluster, running clients.
  /^(policy|volume) recover$|^backup (delete|restore)$|^token revoke$|^export reserved release$/,
  /^(peer (drain|maintenance|set|undrain)|mirror (demote|promote)|schedule release)$/,
  /^(export create|project suspend|service delete)$/,
]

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

test('every command with --confirm is listed', async () => {
  const { commands } = await loadCommands(packageRoot, 'source')
  const asking = commands
    .filter(one => 'confirm' in one.flags)
    .map(one => one.id.replaceAll(':', ' '))
  const covered = asking.filter(name => !others.some(pattern => pattern.test(name)))
  assert.equal(covered.sort(), Object.keys(lines).sort())
})

for (const [command, [words, replace]] of Object.entries(lines)) {
  test(`${command} changes nothing`, async () => {
    const fixture = await startCluster()
    const file = join(fixture.dir, 'cluster.toml')
    writeFileSync(file, 'volume = [{ name = "plain", policy = "weak" }]')
    const line = `${shoalPath} ${command} ${words.replace('FILE', file)}`
    const env = { ...process.env, SHOAL_SERVER: fixture.api.socketPath }
    const child = spawn('script', ['-qec', line, '/dev/null'], { env })
    const closed = once(child, 'close')
    let output = ''
    child.stdout.on('data', chunk => (output += chunk))
    try {
      await until('the prompt', () => output.includes('to continue:') || child.exitCode !== null)
      const answer = /Type (\S+) to continue/.exec(output)?.[1]
      assert.ok(answer, `it did not ask: ${output}`)
      await replace(fixture.data.state!, fixture)
      await fixture.mutate(() => undefined)
      const proposed = fixture.data.proposals.length
      child.stdin.write(`${answer}\r`)
      assert.is.not((await closed)[0], 0)
      assert.match(output, 'is not the one that you were shown', output)
      assert.equal(fixture.data.proposals.slice(proposed), [])
    } finally {
      child.kill()
      await fixture.close()
    }
  })
}

test.run()
