// Builds fio with its engines for libblkio and libnbd, because no package of it has both. Like a guest,
// it gives a vhost-user server its own buffers. `qemu-img bench` instead copies each request, and sends
// large ones singly (test/upstream-faults/qemu-img-bench-blkio-depth.sh).
import { execFileSync } from 'node:child_process'
import { existsSync, mkdirSync, rmSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import { commandIn, extractSource, unpackedSuite } from '../helpers/debian.ts'

const compiler = ['gcc', 'libc6-dev', 'make', 'pkgconf', 'bash', 'dash', 'coreutils', 'sed', 'grep']
const build = `cd /fio && export TMPDIR=/tmp &&
  ./configure --cc=gcc --disable-native --enable-libnbd && make -j"$(nproc)" fio`

/** Returns the command that runs it. The first call builds it in a chroot of Debian sid, and needs root. */
export function blkioFio(): [string, ...string[]] {
  const tree = unpackedSuite('sid', 'libblkio-dev', 'libnbd-dev', ...compiler)
  const sources = join(tree, 'fio')
  if (!existsSync(join(sources, 'fio'))) {
    rmSync(sources, { recursive: true, force: true })
    for (const dir of ['fio', 'tmp', 'dev']) mkdirSync(join(tree, dir), { recursive: true })
    const loader = join(tree, 'lib64')
    if (existsSync(join(tree, 'usr/lib64')) && !existsSync(loader)) symlinkSync('usr/lib64', loader)
    extractSource('sid', 'fio', sources)
    execFileSync('chroot', [tree, 'sh', '-c', build], { stdio: ['ignore', 2, 2] })
  }
  return commandIn(tree, 'fio/fio')
}
