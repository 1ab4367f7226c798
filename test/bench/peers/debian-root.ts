// Runs the programs of an unpacked Debian suite, which need that suite's C library.
import { type ChildProcess, spawn } from 'node:child_process'
import {
  closeSync,
  existsSync,
  mkdirSync,
  openSync,
  readFileSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { dirname, join } from 'node:path'
import { gunzipSync } from 'node:zlib'
import { tool } from '../../helpers/cluster/demo-cluster.ts'

/** A root directory for `chroot`. */
export class DebianRoot {
  readonly #tree: string

  constructor(tree: string) {
    this.#tree = tree
  }

  /** Gives `dir` the same path inside. The caller must be in a mount namespace of its own. */
  async share(dir: string): Promise<void> {
    const loader = join(this.#tree, 'lib64')
    if (existsSync(join(this.#tree, 'usr/lib64')) && !existsSync(loader))
      symlinkSync('usr/lib64', loader)
    await this.#mount('/dev', '--types=tmpfs', 'none')
    await tool('cp', '-a', '/dev/null', '/dev/random', '/dev/urandom', join(this.#tree, 'dev'))
    mkdirSync(join(this.#tree, 'dev/shm'))
    for (const path of ['/proc', '/sys', dirname(dir)]) await this.#mount(path, '--rbind', path)
    await this.#presentAsSsd(dir)
  }

  /**
   * Replaces the block devices in this root's sysfs with one SSD, which holds `dir`. Ceph takes tmpfs
   * and most virtual disks for hard disks, and no setting selects all of its optimizations for SSDs.
   */
  async #presentAsSsd(dir: string): Promise<void> {
    const device = (await tool('stat', '--format=%Hd:%Ld', dir)).trim()
    for (const path of ['/sys/block', '/sys/dev/block'])
      await this.#mount(path, '--types=tmpfs', 'none')
    mkdirSync(join(this.#tree, 'sys/block/bench/queue'), { recursive: true })
    writeFileSync(join(this.#tree, 'sys/block/bench/queue/rotational'), '0\n')
    symlinkSync('../../block/bench', join(this.#tree, 'sys/dev/block', device))
    await tool('mknod', '--mode=0', join(this.#tree, 'dev/bench'), 'b', ...device.split(':'))
  }

  async #mount(path: string, ...source: string[]): Promise<void> {
    mkdirSync(join(this.#tree, path), { recursive: true })
    await tool('mount', ...source, join(this.#tree, path))
  }

  /** Runs a program and returns its standard output. Throws if it fails. */
  run(...command: string[]): Promise<string> {
    return tool('chroot', this.#tree, ...command)
  }

  /**
   * Starts a daemon whose output goes to the file `log`. Like a peer of Shoal it leads its own process
   * session, because the kernel's autogroups divide CPU time among those.
   */
  launch(log: string, ...command: string[]): ChildProcess {
    const output = openSync(log, 'a')
    const child = spawn('chroot', [this.#tree, ...command], {
      detached: true,
      stdio: ['ignore', output, output],
    })
    closeSync(output)
    return child
  }

  /** Returns the version of a package, such as `20.2.4+ds-2`, from its changelog. */
  versionOf(debianPackage: string): string {
    const path = join(this.#tree, 'usr/share/doc', debianPackage, 'changelog.Debian.gz')
    return /\((.+?)\)/.exec(gunzipSync(readFileSync(path)).toString())![1]!
  }
}
