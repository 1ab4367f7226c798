// QEMU from Debian sid. Debian 12's has no client for vhost-user-blk besides a guest, and its guests can
// lose such a disk when they reconnect.
import { machine } from 'node:os'
import { join } from 'node:path'
import { commandIn, unpackedSuite } from '../debian.ts'

/** Returns the command that runs one of its programs, with the C library of that suite. */
export function recentQemu(program: string): [string, ...string[]] {
  const tree = unpackedSuite('sid', 'qemu-system-x86', 'qemu-utils', 'qemu-block-extra')
  const firmware = ['qemu', 'seabios'].flatMap(dir => ['-L', join(tree, 'usr/share', dir)])
  return [
    'env',
    `QEMU_MODULE_DIR=${tree}/usr/lib/${machine()}-linux-gnu/qemu`,
    ...commandIn(tree, `usr/bin/${program}`),
    ...(program.startsWith('qemu-system') ? firmware : []),
  ]
}

/** Returns the options with which `qemu-img` and `qemu-io` open a vhost-user export. */
export function vhostImage(socket: string): string[] {
  return ['--image-opts', `driver=virtio-blk-vhost-user,path=${socket},cache.direct=on`]
}
