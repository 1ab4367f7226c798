// Finds the processes and containers that keep a mount or its device busy, mostly for error messages. It
// reads only /proc, and never touches the file system itself, whose I/O may be blocked.
import { constants, lstat, readdir, readFile, readlink } from 'node:fs/promises'
import { deviceNumber, mountNamespaces, mountsOf, processIds } from './mount-table.ts'

const namedMax = 5

/** Describes the mounts of a block device in other mount namespaces, such as those of containers. */
export async function foreignMountsOf(device: string): Promise<string[]> {
  const number = await deviceNumber(device)
  const own = await readlink('/proc/self/ns/mnt')
  const found: string[] = []
  for (const { id, pid, mounts } of await mountNamespaces()) {
    const mount = mounts.find(one => one.device === number)
    if (mount && id !== own)
      found.push(`the mount at ${mount.dir} of ${await describeProcess(pid)}`)
  }
  return shorten(found)
}

/** Describes the processes that have a file, their program or their directory at or below `dir`. */
export async function processesUsing(dir: string): Promise<string[]> {
  return shorten(await Promise.all((await pidsUsing(dir)).map(describeProcess)))
}

/**
 * Returns the IDs of the processes that use the file system of `device` at `dir`. A container may have
 * another file system at the same path.
 */
export async function pidsUsingMount(dir: string, device: string): Promise<number[]> {
  const found: number[] = []
  for (const pid of await pidsUsing(dir))
    if ((await mountsOf(pid)).findLast(one => one.dir === dir)?.device === device)
      found.push(Number(pid))
  return found
}

async function pidsUsing(dir: string): Promise<string[]> {
  const found: string[] = []
  for (const pid of await processIds()) {
    const files = (await readdir(`/proc/${pid}/fd`).catch(() => [])).map(fd => `fd/${fd}`)
    const links = ['cwd', 'exe', ...files].map(name =>
      readlink(`/proc/${pid}/${name}`).catch(() => ''),
    )
    if ((await Promise.all(links)).some(path => `${path}/`.startsWith(`${dir}/`))) found.push(pid)
  }
  return found
}

/** Describes the processes that have one of `paths` open for writing. No path may contain a link. */
export async function processesWriting(paths: string[]): Promise<string[]> {
  const found: string[] = []
  for (const pid of await processIds()) {
    const isWriting = async (fd: string) => {
      if (!paths.includes(await readlink(`/proc/${pid}/fd/${fd}`))) return false
      // The permissions of the link itself are those with which the file was opened.
      return ((await lstat(`/proc/${pid}/fd/${fd}`)).mode & constants.S_IWUSR) !== 0
    }
    const files = await readdir(`/proc/${pid}/fd`).catch(() => [])
    const results = await Promise.all(files.map(fd => isWriting(fd).catch(() => false)))
    if (results.includes(true)) found.push(await describeProcess(pid))
  }
  return shorten(found)
}

/** Returns the container that a `cgroup` file names: a short ID of Docker or Podman, or an LXC name. */
export function containerOf(cgroups: string): string | null {
  const id = /[/-]([0-9a-f]{12})[0-9a-f]{52}\b/.exec(cgroups)
  return (id ?? /\/lxc\.payload\.([^/\n]+)/.exec(cgroups))?.[1] ?? null
}

async function describeProcess(pid: string): Promise<string> {
  const read = (name: string) => readFile(`/proc/${pid}/${name}`, 'utf8').catch(() => '')
  const container = containerOf(await read('cgroup'))
  const where = container === null ? '' : ` in container ${container}`
  return `process ${pid} (${(await read('comm')).trim()})${where}`
}

function shorten(all: string[]): string[] {
  return all.length > namedMax ? [...all.slice(0, namedMax), `${all.length - namedMax} more`] : all
}
