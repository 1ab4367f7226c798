// Provokes refusals on a real peer, runs the command that each `next:` line suggests, and checks
// that it resolves the refusal. It also checks that failed commands leave nothing behind.
import { existsSync, statSync, truncateSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { apiOf } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { shoalPath } from '../../helpers/run-shoal.ts'

const test = suite('hints')
const demo = new DemoCluster()
before(test, async () => {
  await demo.up('--peers', '1', '--disk-size', '64MiB', '--no-volume')
})
test.after(() => demo.down())

const shoal = (...args: string[]) => demo.shoal('p1', ...args)
const api = () => apiOf(demo.peer('p1').server)

/** Runs the last command of the `next:` line in a shell, and returns its output. It must succeed. */
function follow(output: string): Promise<string> {
  const command = /^next:.*\bshoal (.*)$/m.exec(output)?.[1]
  assert.ok(command, `no command is suggested in: ${output}`)
  const line = `SHOAL_SERVER=$1 "$0" ${command.replace('NAME', 'db')} 2>&1`
  return tool('sh', '-c', line, shoalPath, demo.peer('p1').server)
}

async function refusal(...args: string[]): Promise<string> {
  const { code, stderr } = await shoal(...args)
  assert.is.not(code, 0, args.join(' '))
  return stderr
}

test('the hints lead from a disk with a file system to a volume', async () => {
  await api().call('policy.delete', { params: { name: 'default' } })
  const path = join(demo.dir, "old 'disk'")
  writeFileSync(path, '')
  truncateSync(path, 32 * 2 ** 20)
  await tool('mkfs.ext4', '-q', path)
  const added = await follow(await refusal('disk', 'add', path, '--size', '64MiB'))
  assert.match(
    added,
    /^added disk 2: .* on p1 \(64MiB, ssd\)\ncreated policy default .*\nnext: .*\n$/m,
  )
  assert.match(await follow(await refusal('disk', 'add', path)), /^id +2$/m)
  await follow(added)
  await follow((await shoal('disk', 'add', join(demo.dir, 'third'), '--size', '64MiB')).stderr)
  assert.is((await api().call('volume.show', { params: { name: 'db' } })).policy, 'default')
})

test('the hints lead from a policy that is in use to its deletion', async () => {
  await follow(await refusal('bench', 'db'))
  const exported = await refusal('volume', 'delete', 'db', '--confirm', 'db')
  assert.match(exported, 'shoal export delete db')
  await follow(exported)
  await follow(await refusal('export', 'delete', 'db'))
  assert.match(await refusal('policy', 'delete', 'default'), 'shoal volume delete db')
  await demo.json('p1', 'volume', 'delete', 'db', '--confirm', 'db')
  assert.match(await refusal('policy', 'delete', 'default'), 'shoal volume purge db~')
  await demo.json('p1', 'volume', 'purge', 'db', '--confirm', 'db')
})

test('a refused policy change applies none of its parts', async () => {
  await refusal('policy', 'set', 'default', '--rename', 'other', '--min-in-sync', '3')
  assert.equal(
    (await api().call('policy.list')).map(one => one.name),
    ['default'],
  )
})

test('a disk file that cannot be filled is undone, and its task ends', async () => {
  await tool('prlimit', `--pid=${demo.peer('p1').data_pid}`, `--fsize=${64 * 2 ** 20}`)
  const [created, extended] = [join(demo.dir, 'created'), join(demo.dir, 'extended')]
  writeFileSync(extended, Buffer.alloc(2 ** 20))
  for (const path of [created, extended]) {
    assert.match(await refusal('disk', 'add', path, '--size', '128MiB'), 'File too large')
    assert.is((await api().call('task.show', { params: { id: path } })).state, 'failed')
  }
  assert.not(existsSync(created))
  assert.is(statSync(extended).size, 2 ** 20)
})

test.run()
