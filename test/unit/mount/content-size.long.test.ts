// Compares the sizes that `contentOf` reads with those that the real tools have formatted.
import { execFileSync } from 'node:child_process'
import {
  closeSync,
  mkdtempSync,
  openSync,
  readFileSync,
  readSync,
  rmSync,
  truncateSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { contentOf, contentStartBytes } from '../../../src/filesystems/content-size.ts'
import { unpackedCommand } from '../../helpers/debian.ts'

const test = suite("the size of a volume's content")
const dir = mkdtempSync(join(tmpdir(), 'shoal-content-'))
const MiB = 2 ** 20
test.after(() => rmSync(dir, { recursive: true }))

/** Runs a program of a Debian package on a sparse file of 320 MiB, and returns what that holds. */
function formatted(debianPackage: string, line: string, input = '', blockBytes = 512) {
  const [path, [program, ...args]] = [join(dir, 'image'), line.split(' ')]
  writeFileSync(path, '')
  truncateSync(path, 320 * MiB)
  const command = [...unpackedCommand(debianPackage, program!), ...args, path]
  execFileSync('env', command, { input, stdio: 'pipe' })
  const [start, fd] = [Buffer.alloc(contentStartBytes), openSync(path, 'r')]
  readSync(fd, start)
  closeSync(fd)
  return contentOf(start, blockBytes)
}

test('a file system needs the size for which it was made', () => {
  const tools = [
    ['ext', 'e2fsprogs', 'sbin/mke2fs -t ext4 -O ^has_journal'],
    ['ext', 'e2fsprogs', 'sbin/mke2fs -t ext2 -b 4096 -N 16'],
    ['XFS', 'xfsprogs', 'sbin/mkfs.xfs'],
    ['Btrfs', 'btrfs-progs', 'sbin/mkfs.btrfs'],
    ['NTFS', 'ntfs-3g', 'sbin/mkntfs --force --quick'],
    ['FAT', 'dosfstools', 'sbin/mkfs.fat -a -F 16 -g 2/32'],
    ['FAT', 'dosfstools', 'sbin/mkfs.fat -a -F 32 -g 2/32'],
    ['swap', 'util-linux', 'sbin/mkswap'],
  ] as const
  for (const [title, debianPackage, line] of tools) {
    const content = formatted(debianPackage, line)
    assert.match(content!.title, title)
    assert.is(content!.bytes, 320 * MiB, line)
  }
})

test('an MBR needs its partitions, and a GPT its second header too', () => {
  const table = (label: string, blockBytes?: number) =>
    formatted('fdisk', 'sbin/sfdisk', `label: ${label}\n1MiB,9MiB\n`, blockBytes)?.bytes
  assert.equal([table('dos'), table('dos', 4096), table('gpt')], [10 * MiB, 80 * MiB, 320 * MiB])
})

test('a physical volume needs the size that LVM has recorded', () => {
  const path = join(dir, 'pv')
  const script = `truncate -s 36M ${path}; loop=$(losetup --find --show ${path})
    trap "losetup -d $loop" EXIT
    LVM_SYSTEM_DIR=${dir} env "$@" pvcreate --setphysicalvolumesize 20m -y --devices $loop $loop`
  execFileSync('sh', ['-ec', script, 'sh', ...unpackedCommand('lvm2', 'sbin/lvm')], {
    stdio: 'pipe',
  })
  assert.is(contentOf(readFileSync(path), 512)?.bytes, 20 * MiB)
})

test('other content is unknown', () => {
  assert.is(contentOf(Buffer.from('LUKS\xba\xbe', 'latin1'), 512), null)
  assert.is(contentOf(Buffer.alloc(contentStartBytes, 0xff), 512), null)
})

test.run()
