// Tests the planning of a demo and the validation of its directory.
import { rejects } from 'node:assert/strict'
import {
  chmodSync,
  existsSync,
  lchownSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import {
  makeDemoDir,
  readDemo,
  withDemoLock,
  writeDemo,
} from '../../../src/clients/demo/demo-file.ts'
import { demoDown, demoStatus } from '../../../src/clients/demo/down.ts'
import { findFreePorts } from '../../../src/clients/demo/free-port.ts'
import {
  demoPolicy,
  diskPath,
  missingDisks,
  nextCommands,
  peerSettings,
  planDemo,
} from '../../../src/clients/demo/plan.ts'
import { demoUp } from '../../../src/clients/demo/up.ts'
import { loadConfig } from '../../../src/common/config.ts'
import { seededRandom } from '../../../src/common/random.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'

const demo = suite('demo plan')
const request = { dir: '/d', peers: 3, disks: 1, disk_size: 2 ** 31, has_volume: true }

function ports(): () => number {
  let port = 20_000
  return () => port++
}

demo('names peers p1, p2, … each with its own directory and ports', () => {
  const planned = planDemo(request, undefined, ports())
  assert.equal(
    planned.peers.map(peer => [
      peer.name,
      peer.dir,
      peer.data_port,
      peer.gossip_port,
      peer.api_port,
      peer.iscsi_port,
    ]),
    [
      ['p1', '/d/p1', 20_000, 20_001, 20_002, 20_003],
      ['p2', '/d/p2', 20_004, 20_005, 20_006, 20_007],
      ['p3', '/d/p3', 20_008, 20_009, 20_010, 20_011],
    ],
  )
})

demo('a demo only grows: the same request changes nothing, and a larger one adds peers', () => {
  const first = planDemo(request, undefined, ports())
  first.peers[0]!.id = 1
  assert.equal(planDemo(request, first, ports()), first)
  assert.equal(planDemo({ ...request, peers: 1 }, first, ports()).peers, first.peers)
  const grown = planDemo({ ...request, peers: 5 }, first, ports())
  assert.equal(grown.peers.slice(0, 3), first.peers)
  assert.is(grown.peers.length, 5)
})

demo('a peer gets new disks, but removed disks are not added back', () => {
  const planned = planDemo({ ...request, disks: 3 }, undefined, ports())
  const peer = planned.peers[0]!
  const present = (...numbers: number[]) => numbers.map(index => diskPath(peer, index))
  assert.equal(missingDisks(planned, peer, []), [0, 1, 2])
  assert.equal(missingDisks(planned, peer, present(0)), [1, 2], 'an interrupted run is resumed')
  peer.disks = 3
  assert.equal(missingDisks(planned, peer, present(0, 2)), [])
  const grown = planDemo({ ...request, disks: 4 }, planned, ports())
  assert.equal(missingDisks(grown, grown.peers[0]!, present(0, 2)), [3])
})

demo('a removed peer is not counted, and its name is not reused', () => {
  const first = planDemo(request, undefined, ports())
  first.peers[0]!.removed = 'gone'
  const names = (peers: number | null) =>
    planDemo({ ...request, peers }, first, ports()).peers.map(peer => peer.name)
  assert.equal(names(null), ['p1', 'p2', 'p3'], 'no peer is added by default')
  assert.equal(names(2), ['p1', 'p2', 'p3'])
  assert.equal(names(3), ['p1', 'p2', 'p3', 'p4'])
  assert.match(nextCommands(first, null, 'shoal')[0]!, '/d/p2/')
  assert.is(planDemo({ ...request, peers: null }, undefined, ports()).peers.length, 3)
})

demo('rejects invalid requests', () => {
  const plan = (change: object) => () => planDemo({ ...request, ...change }, undefined, ports())
  for (const change of [{ peers: 0 }, { peers: 65 }, { disks: 0 }, { peers: Number.NaN }]) {
    assert.throws(plan(change), (error: Error) => error.message.includes('a demo must have'))
  }
  assert.throws(plan({ disk_size: 2 ** 22 }), /a disk of 4194304 bytes is too small/)
  assert.throws(plan({ dir: `/${'x'.repeat(100)}` }), /too long for unix sockets/)
})

demo('uses one replica per failure domain, up to three', () => {
  const of = (peers: number, disks: number) =>
    demoPolicy(planDemo({ ...request, peers, disks }, undefined, ports()))
  assert.equal(of(3, 1), { copies: 3, min_in_sync: 2, failure_domain: 'peer' })
  assert.equal(of(5, 1), { copies: 3, min_in_sync: 2, failure_domain: 'peer' })
  assert.equal(of(2, 4), { copies: 2, min_in_sync: 1, failure_domain: 'peer' })
  assert.equal(of(1, 3), { copies: 3, min_in_sync: 2, failure_domain: 'disk' })
  assert.equal(of(1, 1), { copies: 1, min_in_sync: 1, failure_domain: 'disk' })
})

demo('writes a configuration that the daemon accepts', () => {
  const peer = planDemo(request, undefined, ports()).peers[1]!
  const path = join(mkdtempSync(join(tmpdir(), 'shoal-demo-')), 'shoal.toml')
  writeFileSync(path, peerSettings(peer))
  const config = loadConfig({ file: path })
  assert.is(config['peer.name'], 'p2')
  assert.is(config['net.listen'], '127.0.0.1:20004')
})

demo('reads back demo.json and rejects invalid contents', () => {
  const dir = mkdtempSync(join(tmpdir(), 'shoal-demo-'))
  assert.is(readDemo(dir), undefined)
  const planned = planDemo({ ...request, dir }, undefined, ports())
  writeDemo(planned)
  assert.equal(readDemo(dir), planned)
  const [first, second] = planned.peers
  const named = (name: string) => ({ ...planned, peers: [{ ...first, name }] })
  const others = [named('../../home/x'), named('p2'), { ...planned, peers: [second, first] }]
  const contents = [
    '',
    '{}',
    '[]',
    'null',
    '{"format":2,"peers":[]}',
    ...others.map(one => JSON.stringify(one)),
  ]
  for (const content of contents) {
    writeFileSync(join(dir, 'demo.json'), content)
    assert.throws(() => readDemo(dir), /not a demo file of this version/, content)
  }
})

demo('a directory that other users can write to is rejected before it is used', async () => {
  const open = mkdtempSync(join(tmpdir(), 'shoal-demo-'))
  const wanted = { ...request, dir: open, ready_ms: 1 }
  writeDemo(planDemo(wanted, undefined, ports()))
  for (const mode of [0o757, 0o775]) {
    chmodSync(open, mode)
    const attempts = [demoUp(wanted, () => undefined), demoDown(open, false), demoStatus(open)]
    for (const { why } of await Promise.all(attempts.map(one => failure(one, 'denied'))))
      assert.match(why ?? '', 'writable by other users')
  }
  assert.equal(readdirSync(open), ['demo.json'])
  chmodSync(open, 0o700)
  assert.is(readDemo(open)?.dir, open)
})

demo('a directory or symbolic link owned by another user is rejected', async () => {
  const root = mkdtempSync(join(tmpdir(), 'shoal-demo-'))
  const isRoot = process.getuid?.() === 0
  const theirs = isRoot ? join(root, 'theirs') : '/usr'
  const link = join(root, 'link')
  mkdirSync(join(root, 'ours'))
  symlinkSync(join(root, 'ours'), link)
  if (isRoot) {
    mkdirSync(theirs)
    for (const path of [theirs, link]) lchownSync(path, 1, 1)
  }
  for (const dir of isRoot ? [theirs, link] : [theirs]) {
    await rejects(makeDemoDir(dir), /as the demo directory/)
    assert.match((await failure(demoStatus(dir), 'denied')).why ?? '', 'belongs to another user')
  }
})

demo('a regular file is rejected as the demo directory', async () => {
  const file = join(mkdtempSync(join(tmpdir(), 'shoal-demo-')), 'file')
  writeFileSync(file, '')
  await rejects(makeDemoDir(file), /cannot use .* as the demo directory/)
  assert.is(readDemo(file), undefined)
})

demo('the lock admits one command at a time and is taken over from a dead holder', async () => {
  const dir = mkdtempSync(join(tmpdir(), 'shoal-demo-'))
  await withDemoLock(dir, async () => {
    await failure(
      withDemoLock(dir, async () => undefined),
      'busy',
    )
  })
  assert.not(existsSync(join(dir, 'demo.lock')))
  writeFileSync(join(dir, 'demo.lock'), '999999 1\n')
  assert.is(await withDemoLock(dir, async () => 5), 5)
})

demo('the chosen ports are distinct and in range', async () => {
  const found = await findFreePorts(20, seededRandom(5))
  assert.is(new Set(found).size, 20)
  for (const port of found) assert.ok(port >= 20_000 && port < 32_000)
})

demo('suggests five commands to try next', () => {
  const planned = planDemo(request, undefined, ports())
  assert.is(nextCommands(planned, 'nbd+unix:///demo?socket=/x', 'shoal').length, 5)
  const spaced = nextCommands({ ...planned, dir: "/my demo's" }, null, 'shoal')
  assert.match(spaced[4]!, `--dir '/my demo'\\''s' && `)
})

demo('a non-empty directory is rejected, and unrelated files survive demo down', async () => {
  const dir = mkdtempSync(join(tmpdir(), 'shoal-demo-'))
  const precious = join(dir, 'notes.txt')
  writeFileSync(precious, 'mine')
  const wanted = { ...request, dir, ready_ms: 1 }
  const error = await failure(
    demoUp(wanted, () => undefined),
    'conflict',
  )
  assert.match(error.message, 'is not empty')
  assert.equal(readdirSync(dir), ['notes.txt'])
  // Now the unrelated file sits beside an existing demo.
  writeDemo(planDemo(wanted, undefined, ports()))
  mkdirSync(join(dir, 'p1'))
  await demoDown(dir, false)
  assert.equal(readdirSync(dir), ['notes.txt'])
  rmSync(precious)
  writeDemo(planDemo(wanted, undefined, ports()))
  await demoDown(dir, false)
  assert.not(existsSync(dir))
})

demo.run()
