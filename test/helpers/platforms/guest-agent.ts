// The real QEMU guest agent, without a guest. It freezes every file system that it can see, so it runs in a
// mount namespace whose only one is a scratch file system.
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, mkdirSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { tool } from '../cluster/demo-cluster.ts'
import { unpackedProgram } from '../debian.ts'
import { until } from '../until.ts'

/** The agent ignores SIGPIPE, because the serial port of a guest never raises it. */
const confine = `set -eu
  mount -t tmpfs none "$root" && cd "$root" && mkdir data dev old proc
  for program in /bin/sh /bin/sleep /bin/umount "$agent"; do
    cp "$program" .
    cp --parents -L $(ldd "$program" | grep -o '/[^ ]*') .
  done
  printf '#!/sh\\nif [ "$1" = freeze ]; then : >/began; while [ -e /gate ]; do /sleep 0.05; done; fi\\n' >hook
  chmod +x hook
  mknod dev/null c 1 3
  mount --bind "$scratch" data
  mount -t proc none proc
  pivot_root . old
  /umount --lazy /old
  trap '' PIPE
  exec /qemu-ga --method unix-listen --path /agent.sock --statedir / --fsfreeze-hook=/hook`

/** One agent, and its file system. */
export class ConfinedAgent {
  /** The mount point of the file system. */
  readonly dir: string
  /** The guest agent's socket, which exists once the agent is known to be confined. */
  readonly socket: string
  readonly #root: string
  #process: ChildProcess | undefined

  /** `dir` is for temporary files. */
  constructor(dir: string) {
    this.dir = join(dir, 'scratch')
    this.socket = join(dir, 'agent.sock')
    this.#root = join(dir, 'agent-root')
  }

  get pid(): number {
    return this.#process!.pid!
  }

  /** Mounts the file system in an image or on a device, and starts the agent. */
  async start(source: string): Promise<void> {
    const agent = unpackedProgram('qemu-guest-agent', 'usr/sbin/qemu-ga')
    mkdirSync(this.#root)
    await tool('mount', '--mkdir', source, this.dir)
    const env = { ...process.env, root: this.#root, scratch: this.dir, agent }
    this.#process = spawn('unshare', ['--mount', 'sh', '-c', confine], { env, stdio: 'inherit' })
    await until('the agent', () => existsSync(this.#inside('agent.sock')))
    const mounts = readFileSync(`/proc/${this.pid}/mounts`, 'utf8').trim().split('\n')
    const points = mounts.map(line => line.split(' ')[1]).sort()
    if (points.join() !== '/,/data,/proc') throw new Error(`the agent can see ${points}`)
    rmSync(this.socket, { force: true })
    symlinkSync(this.#inside('agent.sock'), this.socket)
  }

  /** Returns the block device of the file system. */
  async device(): Promise<string> {
    return (await tool('findmnt', '-no', 'SOURCE', '--mountpoint', this.dir)).trim()
  }

  /** The kernel refuses to freeze a file system twice. Do not call this while the agent may be freezing. */
  isFrozen(): Promise<boolean> {
    const line = 'mountpoint -q "$0" && fsfreeze --freeze "$0" && fsfreeze --unfreeze "$0"'
    return tool('sh', '-c', line, this.dir).then(
      () => false,
      () => true,
    )
  }

  /** Makes the next freeze stall before it takes effect. */
  stall(): { hasBegun: () => boolean; resume: () => void } {
    rmSync(this.#inside('began'), { force: true })
    writeFileSync(this.#inside('gate'), '')
    return {
      hasBegun: () => existsSync(this.#inside('began')),
      resume: () => rmSync(this.#inside('gate')),
    }
  }

  async stop(): Promise<void> {
    if (!this.#process) return
    if (this.#process.kill('SIGKILL')) await once(this.#process, 'exit')
    const line = 'mountpoint -q "$0" || exit 0; fsfreeze --unfreeze "$0"; umount "$0"'
    await tool('sh', '-c', line, this.dir)
  }

  #inside(name: string): string {
    return `/proc/${this.pid}/root/${name}`
  }
}
