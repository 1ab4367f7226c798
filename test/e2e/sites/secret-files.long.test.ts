// Tests that no command saves a new key where other users can read it. bindfs stands for an SMB or FAT mount,
// which ignores the mode of a file.
import { mkdirSync, readdirSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { unpackedCommand } from '../../helpers/debian.ts'
import { requireRoot } from '../../helpers/require-root.ts'

requireRoot('mounting a file system')
const test = suite('files with new keys')
const demo = new DemoCluster()
const inDir = (name: string) => join(demo.dir, name)
const shoal = (line: string) => demo.shoal('p1', ...line.split(' '))

before(test, async () => {
  await demo.up('--peers', '1', '--no-volume')
  for (const name of ['stored', 'nas', 'target']) mkdirSync(inDir(name))
  const options = ['--chmod-deny', '--perms=a+rwx', inDir('stored'), inDir('nas')]
  await tool('env', ...unpackedCommand('bindfs', 'usr/bin/bindfs'), ...options)
})
test.after(async () => {
  await tool('umount', inDir('nas'))
  await demo.down()
})

test('a file system that ignores permissions gets no key', async () => {
  await shoal('cluster ca')
  for (const command of [
    `key create --recovery-file ${inDir('nas/key')}`,
    `backup target add safe file://${inDir('target')} --new-key-file ${inDir('nas/key')}`,
    `host create kvm --tls-dir ${inDir('nas')}`,
  ])
    assert.match((await shoal(command)).stderr, 'other users could read', command)
  assert.equal(readdirSync(inDir('stored')), [])
})

test('the key of a target is not saved in that target', async () => {
  const add = `backup target add safe file://${inDir('target')}`
  symlinkSync(inDir('target'), inDir('link'))
  assert.match((await shoal(`${add} --new-key-file ${inDir('link/key')}`)).stderr, 'target itself')
  assert.is((await shoal(`${add} --no-encrypt`)).code, 0)
  const later = 'backup target add safe --replace --new-key-file'
  assert.match((await shoal(`${later} ${inDir('target/key')}`)).stderr, 'target itself')
  assert.is((await shoal(`${later} ${inDir('target.key')}`)).code, 0)
})

test.run()
