// Reads backups without a restore: over NBD with QEMU and libnbd, and through mounts with the real kernel.
import {
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmdirSync,
  writeFileSync,
} from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { exitCode } from '../../../src/common/exit-code.ts'
import { backupMountAt } from '../../../src/drivers/mount/backup-mounts.ts'
import { mountAt } from '../../../src/filesystems/mount-table.ts'
import { partPrefix } from '../../../src/services/protection/backups/format/layout.ts'
import { before } from '../../helpers/before.ts'
import { createVolume } from '../../helpers/cluster/api.ts'
import { BucketSite } from '../../helpers/cluster/bucket-site.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { noise } from '../../helpers/cluster/site.ts'
import { unpackedCommand } from '../../helpers/debian.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { goldenImage, unpackGoldenTarget } from '../../helpers/fixtures/golden-backups.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { until } from '../../helpers/until.ts'

requireRoot('mounting a backup')

const test = suite('exported backups')
const site = new BucketSite()
const { proxy } = site
const [KiB, MiB] = [2 ** 10, 2 ** 20]
const file = (name: string) => join(site.dir, name)
const [mountPoint, original] = [file('mnt'), file('original')]
const image = Buffer.alloc(32 * MiB + 512)

const sh = (script: string) => tool('sh', '-ec', `cd ${site.dir}; ${script}`)
const exportsNow = () => site.api.call('backup_export.list')
const codes = async () => (await site.api.call('status.show')).reasons.map(one => one.code)
const readAt = (uri: string, range: string) =>
  tool('qemu-io', '-r', '-f', 'raw', '-c', `read ${range}`, uri)
const readFails = (uri: string, range: string) =>
  readAt(uri, range).then(
    () => false,
    () => true,
  )

async function exportOf(backup: string): Promise<string> {
  return (await site.json<{ uri: string }>('p1', 'export', 'create', backup)).uri
}

async function assertImage(uri: string, expected: Buffer): Promise<void> {
  await tool('nbdcopy', uri, file('copy'))
  assert.ok(readFileSync(file('copy')).equals(expected), `the content of ${uri} differs`)
}

/** Backs up a new volume with the content of the image file `name`. */
async function backUpImage(name: string, bytes: number): Promise<void> {
  await createVolume(site.api, name, bytes)
  await site.withExport(name, uri => tool('nbdcopy', '--destination-is-zero', file(name), uri))
  await site.backUp(name, 'offsite')
}

async function assertNothingLeft(): Promise<void> {
  assert.equal(await exportsNow(), [])
  assert.is(await mountAt(mountPoint), undefined)
  assert.equal(readdirSync(join(site.peer('p1').dir, 'run/backup.d')), [])
}

before(test, async () => {
  await site.start()
  await site.store.createBucket('offsite')
  await site.addTarget('offsite')
})
test.after(async () => {
  if (backupMountAt(mountPoint)) await site.shoal('p1', 'umount', mountPoint)
  if (await mountAt(original)) await tool('umount', original)
  await site.stop()
})

test('every backup of a chain reads like its snapshot, across zeroed ranges and a resize', async () => {
  const small = image.subarray(0, 24 * MiB)
  await createVolume(site.api, 'db', small.length)
  await site.write('db', image, 0, noise(1, 20 * MiB))
  const contents = new Map([[await site.backUp('db', 'offsite'), Buffer.from(small)]])
  await site.write('db', image, 8 * MiB - 4 * KiB, noise(2, 12 * KiB))
  await site.write('db', image, MiB, Buffer.alloc(64 * KiB))
  contents.set(await site.backUp('db', 'offsite'), Buffer.from(small))
  await site.run(`volume resize db ${image.length}`)
  await site.write('db', image, image.length - KiB, noise(3, KiB))
  await site.write('db', image, MiB + 8 * KiB, noise(4, 4 * KiB))
  contents.set(await site.backUp('db', 'offsite'), image)
  for (const [snapshot, content] of contents)
    await assertImage(await exportOf(`offsite/db@${snapshot}`), content)
  await site.run('export delete offsite/db')
  await assertNothingLeft()
})

test('a read downloads only the part that it needs, and clients share each download', async () => {
  const uri = await exportOf('offsite/db')
  const partsFor = async (work: () => Promise<unknown>) =>
    (await proxy.count(work)).requests.filter(one => one.includes('.zst'))
  assert.is((await partsFor(() => readAt(uri, '-P 0 22M 1M'))).length, 0)
  assert.is((await partsFor(() => readAt(uri, '17M 4k'))).length, 1)
  const all = await partsFor(() => assertImage(uri, image))
  assert.is(new Set(all).size, all.length)
  assert.match(await tool('nbdinfo', uri), 'is_read_only: true')
})

test('an export is found again, outlives a crash, and keeps its backups and its target', async () => {
  const uri = await exportOf('offsite/db')
  assert.is((await exportsNow()).length, 1)
  assert.match(await site.run('export list'), uri)
  await site.run('export create offsite/db --iscsi', exitCode.usage)
  assert.ok((await codes()).includes('backup_exported'))
  await site.killAtOnce('p1')
  await site.act('start', 'p1')
  await until('the socket', async () => !(await readFails(uri, '0 4k')))
  const body = { target: 'offsite', volume: 'db', snapshot: null, dry_run: false }
  await failure(site.api.call('backup.delete', { body }), 'busy')
  await failure(site.api.call('backup_target.remove', { params: { name: 'offsite' } }), 'busy')
})

test('reads fail while the target refuses them, the status says why, and they recover', async () => {
  const uri = await exportOf('offsite/db')
  proxy.admits = request => !request.includes('.zst')
  assert.ok(await readFails(uri, '17M 4k'))
  await until('the error', async () => /denies/.test(`${(await exportsNow())[0]!.error}`))
  proxy.admits = () => true
  await readAt(uri, '17M 4k')
  await until('the end of the error', async () => (await exportsNow())[0]!.error === null)
  await site.run('export delete offsite/db')
})

test('a read fails after one timeout while the target hangs, and the status has the reason', async () => {
  const uri = await exportOf('offsite/db')
  const hang = Promise.withResolvers<boolean>()
  proxy.admits = request => !request.includes('.zst') || hang.promise
  const { requests } = await proxy.count(async () => assert.ok(await readFails(uri, '17M 4k')))
  assert.is(requests.filter(one => one.includes('.zst')).length, 1)
  await until('the error', async () => /cannot reach/.test(`${(await exportsNow())[0]!.error}`))
  hang.resolve(true)
  await readAt(uri, '17M 4k')
  await site.run('export delete offsite/db')
})

test('a target does not move away from an exported backup', async () => {
  await exportOf('offsite/db')
  await site.store.createBucket('empty')
  const flags = `--endpoint ${proxy.endpoint} --replace --confirm offsite`
  const refusal = await site.addTarget('offsite', 'empty', flags).then(String, String)
  assert.match(refusal, 'is exported or mounted')
  await site.run('export delete offsite/db')
})

test('a verification by hand is a task while it runs', async () => {
  const release = Promise.withResolvers<boolean>()
  proxy.admits = request => !request.includes('.zst') || release.promise
  const verification = site.run('backup verify offsite/db')
  const isListed = async () => (await site.run('task list')).includes('verify-db@offsite')
  await until('the task', isListed).finally(() => release.resolve(true))
  await verification
  proxy.admits = () => true
  assert.not(await isListed())
})

test('retention skips an exported backup, and deletes it afterwards', async () => {
  await createVolume(site.api, 'brief', MiB)
  const first = await site.backUpAsScheduled(['brief'], 'offsite')
  await exportOf('offsite/brief')
  const snapshots = async () =>
    (
      await site.api.call('backup.list', {
        params: { name: 'offsite' },
        query: { volume: 'brief' },
      })
    ).map(one => one.snapshot)
  const rules = '--every 1s --keep 1s --keep-min 1 --full-every 1s --confirm brief'
  await site.run(`schedule add --volume brief --to offsite ${rules}`)
  await site.waitForEvent('backups_expired')
  assert.ok((await snapshots()).includes(first))
  await site.run('export delete offsite/brief')
  await until('the expiry', async () => !(await snapshots()).includes(first))
  await site.run('schedule remove offsite/brief')
})

test('retention keeps the whole group of an exported backup', async () => {
  for (const name of ['table', 'index']) {
    await createVolume(site.api, name, MiB)
    await site.run(`volume label ${name} app=shop`)
  }
  await site.backUpAsScheduled(['table', 'index'], 'offsite')
  await exportOf('offsite/table')
  const first = (await exportsNow())[0]!.backup.split('@')[1]!
  const list = () => site.api.call('backup.list', { params: { name: 'offsite' } })
  const members = async () => (await list()).filter(one => one.snapshot === first).length
  const rules = '--every 1s --keep 1s --keep-min 1 --full-every 1s --confirm shop'
  await site.run(`schedule add shop --label app=shop --group --to offsite ${rules}`)
  await until('the retention of the other member', async () => {
    const events = await site.api.call('event.list')
    return events.some(one => one.code === 'backups_expired' && one.message.includes('of index'))
  })
  assert.is(await members(), 2)
  await site.run('export delete offsite/table')
  await until('the expiry', async () => (await members()) === 0)
  await site.run('schedule remove shop')
})

test('the export of a renamed volume is deleted by the name that has created it', async () => {
  await site.run('volume rename brief lasting')
  await exportOf('offsite/lasting')
  await site.run('export delete offsite/lasting')
  await site.run('export delete offsite/lasting', exitCode.notFound)
})

test('the backups of release 1.0 can be read, with and without a key', async () => {
  for (const kind of ['plain', 'encrypted'] as const) {
    unpackGoldenTarget(kind, file(kind))
    const key = kind === 'plain' ? ' --no-encrypt' : ` --key-file ${file('key')}`
    await site.run(`backup target add ${kind} file://${file(kind)}${key}`)
    await assertImage(await exportOf(`${kind}/gold`), goldenImage())
    await site.run(`export delete ${kind}/gold`)
  }
})

test('a damaged or missing part fails its own reads, and never shows older data', async () => {
  mkdirSync(file('nas'))
  await site.run(`backup target add nas file://${file('nas')} --no-encrypt`)
  await createVolume(site.api, 'torn', MiB)
  await site.write('torn', Buffer.alloc(MiB), 0, Buffer.alloc(MiB, 1))
  await site.backUp('torn', 'nas')
  await site.write('torn', Buffer.alloc(MiB), 0, noise(1, 4 * KiB))
  await site.backUp('torn', 'nas')
  const last = (await site.api.call('backup.list', { params: { name: 'nas' } }))[1]!
  const folder = join(file('nas'), partPrefix(last, last.identity!))
  const path = join(folder, readdirSync(folder)[0]!)
  const bytes = readFileSync(path)
  bytes[1000]! ^= 1
  for (const damage of [() => writeFileSync(path, bytes), () => renameSync(path, file('lost'))]) {
    damage()
    const uri = await exportOf('nas/torn')
    assert.ok(await readFails(uri, '0 8k'))
    await readAt(uri, '-P 1 4k 1020k')
    assert.ok((await codes()).includes('backup_damaged'))
    await site.run('export delete nas/torn')
  }
})

/** Runs `work` while the target `nas` is an empty mount point, and checks that nothing is written there. */
async function whileUnmounted(work: () => Promise<unknown>): Promise<void> {
  renameSync(file('nas'), file('unmounted'))
  mkdirSync(file('nas'))
  await work()
  rmdirSync(file('nas'))
  renameSync(file('unmounted'), file('nas'))
}

test('a directory that is unmounted during a read is not taken for damage, and reads recover at once', async () => {
  await createVolume(site.api, 'away', MiB)
  await site.write('away', Buffer.alloc(MiB), 0, Buffer.alloc(4 * KiB, 7))
  await site.backUp('away', 'nas')
  const uri = await exportOf('nas/away')
  // This read of a hole makes the export list the parts, without a download.
  await readAt(uri, '-P 0 512k 4k')
  await whileUnmounted(async () => {
    assert.ok(await readFails(uri, '0 4k'))
    await until('the error', async () => (await exportsNow())[0]!.error !== null)
    assert.match((await exportsNow())[0]!.error!, 'lacks its file')
    // The rebuild of a cluster retries only after an outage.
    await failure(site.api.call('backup.list', { params: { name: 'nas' } }), 'unavailable')
  })
  await readAt(uri, '-P 7 0 4k')
  await site.run('export delete nas/away')
})

for (const [type, bytes] of [
  ['ext4', 32 * MiB],
  ['xfs', 300 * MiB],
] as const) {
  test(`a file that only the journal of ${type} has is found, beside the mounted original`, async () => {
    await sh(
      `truncate -s ${bytes} disk; mkfs.${type} -q disk; mkdir -p original; mount -o loop disk original`,
    )
    await sh(`echo saved > original/late; sync original/late; cp --sparse=always disk ${type}`)
    await backUpImage(type, bytes)
    assert.match(await site.run(`mount offsite/${type} ${mountPoint}`), `(${type}, read-only)`)
    // A read in this process would block the proxy, which has to deliver its data.
    assert.is(await tool('cat', join(mountPoint, 'late')), 'saved\n')
    assert.match(await tool('touch', join(mountPoint, 'new')).catch(String), 'Read-only')
    assert.match(await site.run(`mount offsite/${type} ${mountPoint}`), 'nothing was changed')
    const refusal = await site.run(`export delete offsite/${type}`, exitCode.conflict)
    assert.match(refusal, `shoal umount ${mountPoint}`)
    await site.run(`umount ${mountPoint}`)
    await assertNothingLeft()
    await sh('umount original; rm disk')
  })
}

/**
 * Writes the image of a guest with /boot and a volume group, through the real LVM. The volume `root` has
 * grown past `home`, so that it has two extents.
 */
async function writeLvmGuest(): Promise<void> {
  const lvm = `env ${unpackedCommand('lvm2', 'sbin/lvm').join(' ')}`
  const config = 'global/activation=0 devices/scan_lvs=0 backup/backup=0 backup/archive=0'
  mkdirSync(file('files'))
  writeFileSync(file('files/data'), noise(5, 9 * MiB))
  await sh(`truncate -s 36M pv; loop=$(losetup --find --show pv); trap "losetup -d $loop" EXIT
    lvm() { LVM_SYSTEM_DIR=$PWD ${lvm} "$@" --driverloaded n --devices $loop --config '${config}'; }
    lvm pvcreate $loop; lvm vgcreate guest $loop
    lvm lvcreate -an -Zn -n root -L 8m guest; lvm lvcreate -an -Zn -n home -L 16m guest
    lvm lvextend -L +8m guest/root
    mkfs.ext4 -q -d files root.img 16M; mkfs.ext4 -q -d files home.img 16M
    put() { dd bs=1M conv=notrunc status=none "$@"; }
    put if=root.img of=$loop count=8 seek=1; put if=root.img of=$loop skip=8 seek=25
    put if=home.img of=$loop seek=9; sync $loop
    truncate -s 48M guest; printf ',8M\\n,36M,V\\n' | sfdisk -q --no-tell-kernel --label gpt guest
    mkfs.ext4 -q -E offset=1048576 guest 8M; put if=pv of=guest seek=9`)
}

test('the logical volumes of a guest are listed and mounted, also one with several extents', async () => {
  await writeLvmGuest()
  await backUpImage('guest', 48 * MiB)
  const command = `mount offsite/guest ${mountPoint}`
  const listing = /partition 1 .* ext4; logical volume guest\/root \(16MiB\) has ext4/
  assert.match(await site.run(command, exitCode.usage), listing)
  for (const volume of ['guest/root', 'guest/home']) {
    await site.run(`${command} --logical-volume ${volume}`)
    await tool('cmp', join(mountPoint, 'data'), file('files/data'))
    assert.match(await site.run(`${command} --logical-volume ${volume}`), 'nothing was changed')
    await site.run(`${command} --partition 1`, exitCode.conflict)
    await site.run(`umount ${mountPoint}`)
    await assertNothingLeft()
  }
})

test('/boot does not pass for a disk whose other partition cannot be read', async () => {
  await sh('sed "s/extent_size/extent_sizE/" guest >damaged')
  await backUpImage('damaged', 48 * MiB)
  const refusal = await site.run(`mount offsite/damaged ${mountPoint}`, exitCode.usage)
  assert.match(refusal, 'partition 2 (36MiB) has LVM2_member')
})

test('a disk with several file systems needs a partition, and one without any is refused', async () => {
  await sh(
    `truncate -s 40M vm; printf ',16M\\n,4M\\n,\\n' | sfdisk -q --label gpt vm; mkdir boot root`,
  )
  writeFileSync(file('root/data'), noise(1, 2 * MiB))
  await sh(
    'mkfs.ext4 -q -d boot -E offset=1048576 vm 16M; mkfs.ext4 -q -d root -E offset=22020096 vm 16M',
  )
  await backUpImage('vm', 40 * MiB)
  const command = `mount offsite/vm ${mountPoint}`
  assert.match(await site.run(command, exitCode.usage), /partition 3 .* has ext4.*--partition/s)
  assert.match(
    (await site.shoal('p1', ...`${command} --partition 2`.split(' '))).stderr,
    'no file system in',
  )
  assert.match((await site.shoal('p1', 'mount', 'offsite/db', mountPoint)).stderr, 'no file system')
  await assertNothingLeft()
  await site.run(`${command} --partition 3`)
})

test('a mount outlives a crash of the peer, and is cleaned up after a plain umount', async () => {
  await site.killAtOnce('p1')
  const reading = tool('cmp', join(mountPoint, 'data'), file('root/data'))
  await site.act('start', 'p1')
  await reading
  const { id } = (await exportsNow())[0]!
  await tool('umount', mountPoint)
  await until('the cleanup', () => !existsSync(`/run/shoal-backup-mounts/${id}`))
  await assertNothingLeft()
  assert.not.match(await tool('losetup', '--list'), id)
})

test.run()
