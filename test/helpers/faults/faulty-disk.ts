// Turns a disk file into a faulty disk. QEMU's storage daemon mounts a FUSE export over the file
// and injects errors at chosen sectors or limits its rate. Stopping that daemon makes the disk
// hang.
import { type ChildProcess, execFileSync, spawn } from 'node:child_process'
import { readFileSync, statSync } from 'node:fs'

/** A sector at which every read, or every write, fails with EIO. */
export interface Fault {
  iotype: 'read' | 'write'
  /** Byte offset of a 512-byte sector. */
  offset: number
}

const mountedMs = 10_000
/** Time for which a slow disk runs between stalls, to complete its queued requests. */
const runMs = 5

/** A disk file with injected faults. Call `end` to remove the mount. */
export class FaultyDisk {
  readonly path: string
  readonly #daemon: ChildProcess

  private constructor(path: string, daemon: ChildProcess) {
    this.path = path
    this.#daemon = daemon
  }

  /** Mounts over `path`, which must not be open. `iopsMax` limits the rate; 0 means unlimited. */
  static over(path: string, faults: Fault[] = [], iopsMax = 0): Promise<FaultyDisk> {
    return FaultyDisk.#mount(`driver=file,filename=${path}`, path, faults, iopsMax)
  }

  /** Makes the block device `device` accessible through the existing file `path`, without faults. */
  static alias(device: string, path: string): Promise<FaultyDisk> {
    const source = `driver=host_device,cache.direct=on,filename=${device}`
    return FaultyDisk.#mount(source, path, [], 0)
  }

  static async #mount(source: string, path: string, faults: Fault[], iopsMax: number) {
    const inject = faults.flatMap(({ iotype, offset }, i) => [
      `inject-error.${i}.event=none`,
      `inject-error.${i}.iotype=${iotype}`,
      `inject-error.${i}.sector=${offset / 512}`,
      `inject-error.${i}.errno=5`,
    ])
    const args = [
      `--blockdev=${source},node-name=file,locking=off`,
      `--blockdev=${['driver=blkdebug', 'node-name=faulty', 'image=file', ...inject].join(',')}`,
      `--object=throttle-group,id=pace,x-iops-total=${iopsMax}`,
      '--blockdev=driver=throttle,node-name=disk,throttle-group=pace,file=faulty',
      `--export=type=fuse,id=fuse,node-name=disk,mountpoint=${path},writable=on`,
      '--chardev=stdio,id=orders',
      '--monitor=chardev=orders',
    ]
    const daemon = spawn('qemu-storage-daemon', args, { stdio: ['pipe', 'ignore', 'pipe'] })
    daemon.stdin.write('{"execute":"qmp_capabilities"}\n')
    let stderr = ''
    daemon.stderr?.on('data', chunk => {
      stderr += String(chunk)
    })
    const end = Date.now() + mountedMs
    while (!isMounted(path)) {
      if (Date.now() > end || daemon.exitCode !== null) {
        daemon.kill('SIGKILL')
        throw new Error(`${path} is not mounted: ${stderr}`)
      }
      await new Promise(resolve => setTimeout(resolve, 50))
    }
    serializeRequests(path)
    return new FaultyDisk(path, daemon)
  }

  /** Makes all I/O hang until `resume`. */
  stall(): void {
    this.#daemon.kill('SIGSTOP')
  }

  resume(): void {
    this.#daemon.kill('SIGCONT')
  }

  /** Limits the disk to `iopsMax` evenly spaced operations and `bytesMax` per second; 0 removes a limit. */
  limit(iopsMax: number, bytesMax = 0): void {
    const value = { 'iops-total': iopsMax, 'bps-total': bytesMax }
    const to = { path: '/objects/pace', property: 'limits', value }
    this.#daemon.stdin!.write(`${JSON.stringify({ execute: 'qom-set', arguments: to })}\n`)
  }

  /** Delays every request by up to `ms`. Returns a function that ends the delay. */
  slow(ms: number): () => void {
    let on = true
    const pause = (milliseconds: number) =>
      new Promise<void>(resolve => setTimeout(resolve, milliseconds))
    const cycle = async () => {
      while (on) {
        this.stall()
        await pause(ms)
        this.resume()
        await pause(runMs)
      }
    }
    const cycling = cycle()
    return () => {
      on = false
      void cycling
    }
  }

  /** Removes the mount and exposes the plain file again. The file must not be open. */
  async end(): Promise<void> {
    if (this.#daemon.exitCode === null && this.#daemon.signalCode === null) {
      const ended = new Promise(resolve => this.#daemon.once('exit', resolve))
      // The daemon can miss a SIGTERM that arrives while it resumes from a stall.
      this.#daemon.kill('SIGKILL')
      await ended
    }
    if (isMounted(this.path)) execFileSync('umount', ['-l', this.path])
  }
}

/** Unmounts all FUSE mounts below `dir`, so that it can be removed. */
export function unmountBelow(dir: string): void {
  const points = readFileSync('/proc/self/mounts', 'utf8').match(/ \/\S+ fuse /g) ?? []
  for (const path of points.map(point => point.split(' ')[1]!)) {
    if (path.startsWith(`${dir}/`)) execFileSync('umount', ['-l', path])
  }
}

/**
 * Makes the kernel send one asynchronous request at a time to the export mounted at `path`. QEMU 7.2
 * stores wrong data for concurrent writes (test/upstream-faults/qemu-fuse-export-concurrent-writes.sh).
 */
function serializeRequests(path: string): void {
  const connections = '/sys/fs/fuse/connections'
  const { dev } = statSync(path)
  // The connection is named after the minor device number; the major number is 0.
  const minor = (dev & 0xff) | ((dev >>> 20) << 8)
  const mount = `mountpoint -q ${connections} || mount -t fusectl none ${connections}`
  const limit = `echo 1 > ${connections}/${minor}/max_background`
  execFileSync('unshare', ['--mount', 'sh', '-ec', `${mount}; ${limit}`])
}

function isMounted(path: string): boolean {
  return readFileSync('/proc/self/mounts', 'utf8').includes(` ${path} `)
}
