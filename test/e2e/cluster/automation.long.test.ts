// Builds a cluster with the playbook in examples/ansible, and then repeats commands, applies files and
// takes the cluster apart as the guide describes.

import { spawn } from 'node:child_process'
import { once } from 'node:events'
import {
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  truncateSync,
  writeFileSync,
} from 'node:fs'
import { dirname, join } from 'node:path'
import { text } from 'node:stream/consumers'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { apiOf, killPeer } from '../../../src/clients/demo/peer-process.ts'
import { type DemoPeer, serverOf } from '../../../src/clients/demo/plan.ts'
import { packageRoot } from '../../../src/common/version.ts'
import { before } from '../../helpers/before.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { codeBlocks } from '../../helpers/guide.ts'
import { pythonPrograms } from '../../helpers/platforms/tools.ts'
import { runShoal, shoalPath } from '../../helpers/run-shoal.ts'
import { until } from '../../helpers/until.ts'

const test = suite('automation')
const demo = new DemoCluster()
const peers: DemoPeer[] = []
const inDir = (name: string) => join(demo.dir, name)
const diskOf = (peer: DemoPeer) => join(peer.dir, 'disk')

before(test, async () => {
  for (const name of ['p1', 'p2', 'p3']) peers.push(await demo.startNonMember(name, name, true))
})
test.after(() => demo.down())

function shoal(line: string, input = '', peer = peers[0]!) {
  return runShoal([...line.split(' '), '--server', serverOf(peer)], { input })
}

/** Returns `changed`, or the error. */
async function outcome(line: string, input = '', peer = peers[0]!): Promise<boolean | string> {
  const result = JSON.parse((await shoal(`${line} --json`, input, peer)).stdout)
  if (Array.isArray(result)) return result.some(one => one.changed)
  return result.error ? `${result.error.code}: ${result.error.message}` : result.changed
}

/** A host is this machine, with an interpreter that selects the daemon of one peer. */
function inventoryLine(peer: DemoPeer): string {
  const python = join(peer.dir, 'python')
  const env = `SHOAL_SERVER=${serverOf(peer)} PATH=${dirname(shoalPath)}:$PATH`
  writeFileSync(python, `#!/bin/sh\n${env} exec /usr/bin/python3 "$@"\n`, { mode: 0o755 })
  writeFileSync(diskOf(peer), '')
  truncateSync(diskOf(peer), 256 * 2 ** 20)
  return `${peer.name} ansible_connection=local ansible_python_interpreter=${python} shoal_disks="['${diskOf(peer)}']"`
}

/** Runs the playbook, and returns the number of changed tasks of each host. */
async function play(...flags: string[]): Promise<number[]> {
  const program = join(pythonPrograms('ansible', ['ansible-core']), 'ansible-playbook')
  const env = { ...process.env, LC_ALL: 'C.UTF-8', ANSIBLE_PIPELINING: 'true' }
  const child = spawn(program, ['-i', 'inventory', 'shoal.yaml', ...flags], { cwd: demo.dir, env })
  child.stdin.end()
  const [out, errors, [code]] = await Promise.all([
    text(child.stdout),
    text(child.stderr),
    once(child, 'close'),
  ])
  assert.is(code, 0, out + errors)
  return out.match(/(?<= changed=)\d+/g)!.map(Number)
}

test('the example playbook builds a cluster, and changes nothing in a second run', async () => {
  writeFileSync(inDir('inventory'), ['[shoal]', ...peers.map(inventoryLine)].join('\n'))
  writeFileSync(inDir('shoal.yaml'), readFileSync(join(packageRoot, 'examples/ansible/shoal.yaml')))
  const [file] = codeBlocks('docs/operating/automation.md', 'Describe the cluster in a file')
  writeFileSync(inDir('cluster.toml'), file!.replaceAll('GiB', 'MiB'))
  assert.equal(await play(), [3, 3, 3])
  assert.equal(await play(), [0, 0, 0])
  const [exported] = await apiOf(peers[2]!).call('export.list')
  assert.equal([exported!.volume, exported!.peer], ['build', 'p2'])
})

test('with --check, the playbook reports drift and changes nothing', async () => {
  assert.equal(await play('--check'), [0, 0, 0])
  await shoal('volume set build --iops-max 7')
  assert.equal(await play('--check'), [1, 0, 0])
  assert.is(await outcome(`apply ${inDir('cluster.toml')}`), true)
})

test('the playbook creates no second cluster on a new host at the head of the group', async () => {
  const fresh = await demo.startNonMember('p0', 'p0', true)
  const line = inventoryLine(fresh).replace(/shoal_disks=.*/, 'shoal_disks="[]"')
  const inventory = readFileSync(inDir('inventory'), 'utf8')
  writeFileSync(inDir('inventory'), inventory.replace('[shoal]', `[shoal]\n${line}`))
  await play()
  assert.match((await shoal('peer list -o name')).stdout, 'p0')
  assert.is((await shoal('peer remove p0 --force --confirm p0')).code, 0)
  await killPeer(fresh)
})

test('a member stays in its cluster, and keeps its disk', async () => {
  const disk = `--disk ${diskOf(peers[0]!)}`
  assert.match(
    String(await outcome(`cluster init --name prod ${disk}`)),
    /^exists: .*already belongs/,
  )
  assert.is(await outcome(`cluster init --name prod ${disk} --wipe --if-absent`), false)
  assert.match(String(await outcome('cluster init --name other --if-absent')), /^exists/)
  const token = (await shoal('cluster token')).stdout
  assert.is(await outcome('cluster join --if-absent', token, peers[1]), false)
  const foreign = `${token.slice(0, 15)}${token[15] === 'A' ? 'B' : 'A'}${token.slice(16)}`
  assert.match(String(await outcome('cluster join --if-absent', foreign, peers[1])), /^exists/)
})

test('each command changes something once', async () => {
  mkdirSync(inDir('nas'))
  const lines = [
    'policy create p --replicas 2 --if-absent',
    'policy set p --iops-max 100',
    'volume create v --size 8MiB --if-absent',
    'volume set v --weight 200',
    'volume label v a=b',
    'snapshot create v@s --if-absent',
    'volume clone v@s c --if-absent',
    'schedule add --volume c --every 1d --keep 7d',
    'schedule add --volume c --every 1d --keep 9d',
    'schedule remove c@1d --if-exists',
    'peer set p1 --iscsi-portal 127.0.0.1:13260',
    'host create h --initiator IQN.2004-10.com.example:H --network 10.0.0.1 --chap --if-absent',
    'host set h --network any',
    'export create v --iscsi',
    'export set v --host h',
    'export delete v --if-exists',
    'host delete h --if-exists',
    'alert target add a --webhook http://127.0.0.1:9/x --if-absent',
    'alert target remove a --if-exists',
    'token create t --role viewer --if-absent',
    'token revoke t --if-exists',
    `backup target add nas file://${inDir('nas')}/ --if-absent --no-encrypt`,
    'backup target remove nas --if-exists',
    `key create --recovery-file ${inDir('key')} --if-absent`,
    'cluster set --rebuild-after 1h',
    'disk set d1 --label fast',
    'snapshot delete v@s v@none --confirm s --if-exists',
    'volume delete c --confirm c --if-exists',
    'volume purge c --confirm c --if-exists',
    'policy delete p --if-exists',
  ]
  for (const line of lines)
    assert.equal([line, await outcome(line), await outcome(line)], [line, true, false])
  assert.is(await outcome('detach v --if-exists'), false)
  assert.match(
    String(await outcome('policy create scratch --replicas 3 --if-absent')),
    /^exists: .*differs/,
  )
})

test('a file with exports and backups is applied, dumped, changed and pruned', async () => {
  writeFileSync(inDir('secret'), 'a-secret-of-a-host\n')
  const certified = await outcome(`host create kvm --tls-dir ${inDir('tls')}`)
  const file = (access: string) => `
    [[host]]\nname = "a"\ninitiators = ["iqn.2004-10.com.example:a"]\nchap = "one_way"\nsecret_file = "secret"
    [[host]]\nname = "b"\ninitiators = ["iqn.2004-10.com.example:b"]\nchap = "none"
    [[volume]]\nname = "tls"\nsize = "8MiB"\nencrypt = true
    [[iscsi_export]]\nvolume = "v"\npeers = ["p1"]\n${access}
    [[nbd_export]]\nvolume = "tls"\npeer = "p3"\nlisten = "127.0.0.1:13809"\nhosts = ["kvm"]
    [[backup_target]]\nname = "nas"\nurl = "file://${inDir('nas')}"\nencrypt = false
    [[schedule]]\nname = "nightly"\nlabels = ["team"]\ntarget = "nas"\nevery = "1w"\nat = "Sun 02:30"\nkeep = "4w"
    [[backup_schedule]]\nvolume = "build"\ntarget = "nas"\nevery = "1d"\nkeep = "7d,4w"`
  const apply = (flags = '') => outcome(`apply ${inDir('more.toml')}${flags}`)
  writeFileSync(inDir('more.toml'), file('hosts = ["a", "b"]'))
  const seen = [certified, await apply(' --dry-run'), await apply(), await apply()]
  assert.equal(seen, [true, true, true, false])
  assert.is(await outcome('apply -', (await shoal('cluster dump')).stdout, peers[2]), false)
  writeFileSync(inDir('more.toml'), file('hosts = []\nread_only_hosts = ["a"]'))
  assert.equal([await apply(), await apply()], [true, false])
  const { hosts } = await apiOf(peers[0]!).call('iscsi.show', { params: { name: 'v' } })
  assert.equal(hosts, [{ name: 'a', read_only: true }])

  const prune = `apply ${inDir('cluster.toml')} --prune volume,host,iscsi_export,nbd_export,backup_schedule,schedule`
  assert.match(String(await outcome(prune)), /^confirmation_required: .*delete volume tls/)
  assert.is((await apiOf(peers[0]!).call('export.list')).length, 3)
  assert.equal([await outcome(`${prune} --confirm prod`), await outcome(prune)], [true, false])
})

test('a token with a prefix applies a file of its volumes, and an empty file prunes nothing', async () => {
  writeFileSync(
    inDir('limited'),
    (await shoal('token create k8s --role operator --prefix k8s-')).stdout,
  )
  writeFileSync(inDir('ca.pem'), (await shoal('cluster ca')).stdout)
  const { urls } = await apiOf(peers[0]!).call('remote.show')
  const access = [
    '--server',
    urls[0]!,
    '--token-file',
    inDir('limited'),
    '--ca-file',
    inDir('ca.pem'),
  ]
  const apply = (name: string) =>
    runShoal(['apply', '-', ...access], { input: `[[volume]]\nname = "${name}"\nsize = "8MiB"` })
  assert.match((await apply('k8s-a')).stdout, 'create volume k8s-a')
  assert.match((await apply('k8s-a')).stderr, 'nothing was changed')
  assert.match((await apply('other')).stderr, 'use a token without a prefix')
  assert.match(
    String(await outcome('apply - --prune volume --confirm prod')),
    /^usage: .*no entries/,
  )
})

test('neither a shorter schedule nor the end of a longer one deletes backups unasked', async () => {
  const add = (name: string, keep: string) =>
    outcome(`schedule add ${name} --label team --to nas --every 52w --keep ${keep}`)
  // The volume is still owed the weekly backups of the schedule that was pruned.
  assert.match((await shoal('volume show db0')).stdout, /schedules +.*: lost/)
  assert.is(await outcome('schedule release db0 --confirm db0'), true)
  assert.equal([await add('long', '520w'), await add('short', '104w')], [true, true])
  await until('the backup', async () =>
    /schedules +.*long, short: ok\nlast backup +\d/.test((await shoal('volume show db0')).stdout),
  )
  const asked = /^confirmation_required: .*older snapshots or backups of db0/
  assert.match(String(await add('long', '156w')), asked)
  assert.is(await outcome('schedule remove long'), true)

  const backUp = async () =>
    assert.is((await shoal('backup create db0 --to nas --full --wait')).code, 0)
  const manifests = () =>
    readdirSync(inDir('nas/manifests/db0'), { recursive: true, encoding: 'utf8' })
      .filter(one => one.endsWith('.json'))
      .map(one => inDir(`nas/manifests/db0/${one}`))
  // Release 1.0 wrote none of these fields.
  for (const path of manifests()) {
    const {
      volume_id: _,
      retention: __,
      manual: ___,
      ...old
    } = JSON.parse(readFileSync(path, 'utf8'))
    writeFileSync(path, JSON.stringify(old))
  }
  assert.is((await shoal('schedule add --volume db0 --to nas --every 52w --keep 520w')).code, 0)
  const unschedule = () => outcome('schedule remove nas/db0')
  assert.match(String(await unschedule()), /^would_lose_data: schedule short/)
  await backUp()
  assert.is(await unschedule(), true)

  const kept = manifests()
  const body = '--label team --to nas --every 1s --keep 1s --keep-min 1 --full-every 1s'
  assert.is(await outcome(`schedule add short ${body} --confirm short`), true)
  assert.is(await outcome('schedule release db0 --confirm db0'), true)
  await until('a newer backup has expired', async () =>
    /retention has deleted \d+ of the \d+ backups of db0/.test((await shoal('event list')).stdout),
  )
  assert.is(await outcome('schedule remove short'), true)
  assert.equal(
    kept.filter(one => !existsSync(one)),
    [],
  )
})

test('raw images of any length pass through the remote API', async () => {
  const image = Buffer.concat([Buffer.alloc(2 ** 21), Buffer.alloc(5001, 7)])
  writeFileSync(inDir('image'), image)
  writeFileSync(inDir('token'), (await shoal('token create far --role admin')).stdout)
  const { urls } = await apiOf(peers[0]!).call('remote.show')
  const server = `--server ${urls[0]} --token-file token --ca-file ca.pem`
  const run = (line: string) =>
    tool('sh', '-c', `cd "$1"; "$0" ${line} ${server} 2>&1; echo "exit $?"`, shoalPath, demo.dir)
  const load = (size: number) =>
    run(`<image volume import far - --size ${size} --snapshot a --if-absent`)
  assert.match(await load(image.length + 1), /image ends after.*exit 2/s)
  assert.match(await load(image.length), 'exit 0')
  assert.match(await load(image.length), 'nothing was changed')
  await tool(
    'sh',
    '-c',
    `cd "$1"; "$0" snapshot send far@a --format raw ${server} | cat >copy`,
    shoalPath,
    demo.dir,
  )
  assert.ok(readFileSync(inDir('copy')).equals(Buffer.concat([image], 2 ** 21 + 5120)))
})

test('the disks of an abandoned cluster are erased or reused', async () => {
  const [first, second] = peers.map(diskOf) as [string, string]
  const erase = (path: string) => outcome(`disk erase ${path} --confirm ${path}`)
  assert.match(String(await erase(first)), /^busy/)
  await killPeer(peers[1]!)
  assert.match(String(await erase(second)), /^refused: this is disk \d of cluster prod/)
  await tool('mkfs.ext4', '-q', inDir('ext4'), '16M')
  assert.match(String(await erase(inDir('ext4'))), /^refused: .* is not a disk of Shoal/)
  assert.match(String(await erase(inDir('secret'))), /^refused: .* is not a disk of Shoal/)
  for (const peer of [peers[0]!, peers[2]!]) await killPeer(peer)
  assert.is(await erase(first), true)
  assert.ok(readFileSync(first).equals(Buffer.alloc(256 * 2 ** 20)))

  const next = await demo.startNonMember('p4')
  const init = (flags: string) => outcome(`cluster init --disk ${second}${flags}`, '', next)
  assert.match(String(await init('')), /^refused/)
  assert.match(String(await init(' --wipe')), /^confirmation_required/)
  assert.is(await init(` --wipe --confirm ${second}`), true)
})

test.run()
