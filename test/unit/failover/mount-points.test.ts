// Tests the mount points of a workload, with a real ext4 on a loop device.
import { execFileSync, spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { VolumeMounter } from '../../../src/filesystems/volume-mounter.ts'
import { MountPoints } from '../../../src/services/failover/workloads/mount-points.ts'
import { requireRoot } from '../../helpers/require-root.ts'

requireRoot('mounting a file system')
const test = suite('mount points')
let runDir = ''
let mounts: MountPoints
const shell = (script: string) =>
  execFileSync('sh', ['-ec', script], { cwd: runDir, encoding: 'utf8' })

/** Lets `mounts` mount the disk again. `formatted` is what the mounter reports. */
async function remount(formatted: boolean): Promise<void> {
  const mount = async () => {
    shell('mount -o loop disk data')
    return { formatted }
  }
  await mounts.mount({ mount } as unknown as VolumeMounter)
}

test.before.each(() => {
  runDir = mkdtempSync(join(tmpdir(), 'shoal-host-'))
  shell(`truncate -s 8M disk; mkfs.ext4 -q disk; mkdir data other copy
    mount -o loop disk data; touch mounted-0`)
  const volumes = [{ id: 1, name: 'db', dir: join(runDir, 'data') }]
  mounts = new MountPoints(
    { type: 'workload', name: 'db', kind: 'unit', target: 'db', volumes, address: null },
    runDir,
  )
})

test.after.each(() => {
  spawnSync('umount', ['data', 'data', 'other', 'copy'], { cwd: runDir })
  rmSync(runDir, { recursive: true })
})

test('the last writes reach the device although the file system stays in use', async () => {
  shell('mount --bind data other; echo last >data/saved')
  await mounts.unmount(false)
  assert.is(shell('cp disk moved; mount -o loop moved copy; cat copy/saved'), 'last\n')
})

test('a process that uses the volume is stopped, but not one with another mount at its path', async () => {
  const stubborn = 'cd data; trap "" TERM; echo; exec sleep 600'
  const scripts = [stubborn, `umount data; mount -t tmpfs none data; ${stubborn}`]
  const [user, other] = scripts.map((script, at) =>
    spawn('unshare', [...(at > 0 ? ['--mount'] : []), 'sh', '-ec', script], { cwd: runDir }),
  )
  try {
    await Promise.all([user!, other!].map(one => once(one.stdout, 'data')))
    const ended = once(user!, 'exit')
    await mounts.unmount(false)
    assert.equal([await ended, other!.signalCode], [[null, 'SIGKILL'], null])
  } finally {
    for (const one of [user!, other!]) one.kill('SIGKILL')
  }
})

test('a volume that is unmounted beneath its unit impairs it', async () => {
  assert.is(await mounts.whyImpaired(), null)
  shell('umount data')
  assert.match(`${await mounts.whyImpaired()}`, 'db has been unmounted')
})

test('a file system on top of the volume impairs it, and is unmounted with it', async () => {
  await mounts.unmount(false)
  await remount(false)
  shell('mount --bind data data')
  assert.is(await mounts.whyImpaired(), null)
  shell('mount -t tmpfs none data')
  assert.match(`${await mounts.whyImpaired()}`, 'has taken the place of db')
  await mounts.unmount(false)
  assert.is(await mounts.whyUnusable(), null)
})

test('a file system that has replaced the volume impairs it, and stays mounted', async () => {
  await mounts.unmount(false)
  await remount(false)
  shell('umount data; mount -t tmpfs none data; touch data/foreign')
  assert.match(`${await mounts.whyImpaired()}`, 'has taken the place of db')
  await mounts.unmount(false)
  assert.is(shell('ls data'), 'foreign\n')
})

test('only a new file system gets the owner and the mode of its mount point', async () => {
  const attributesAfter = async (formatted: boolean) => {
    await mounts.unmount(false)
    shell('chown 7:8 data; chmod 750 data')
    await remount(formatted)
    return shell('stat -c "%u %g %a" data')
  }
  assert.is(await attributesAfter(false), '0 0 755\n')
  assert.is(await attributesAfter(true), '7 8 750\n')
})

test('what a package writes on a standby never reaches the disk, nor the volume', async () => {
  await mounts.cover()
  assert.is(shell('ls data'), 'lost+found\n', 'a mounted volume is not covered')
  await mounts.unmount(false)
  shell('chown 7:8 data; chmod 750 data')
  await mounts.cover()
  assert.is(shell('mkdir data/mysql; stat -c "%u %g %a" data'), '7 8 750\n')
  assert.is(await mounts.whyUnusable(), null)
  await mounts.uncover()
  assert.is(shell('ls data'), '')
  shell('mount -t tmpfs none data')
  assert.match(`${await mounts.whyUnusable()}`, 'another file system is mounted')
})

test.run()
