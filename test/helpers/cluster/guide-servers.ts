// The servers on which the examples of the operator's guide run. Each is a set of namespaces with its own
// host name, an address in 10.0.0.0/24, and a daemon with the default directory and ports. Its drive
// /dev/nvme1n1 is a loop device over a sparse file in memory. It has neither ublk nor nbd devices.
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { LoopDevices } from '../faults/loop-devices.ts'
import { shoalPath } from '../run-shoal.ts'
import { until } from '../until.ts'
import { tool } from './demo-cluster.ts'

const namespaces = ['--net', '--mount', '--uts', '--pid']
const names = ['p1', 'p2', 'p3', 'c1', 'p4', 'p5', 'b1']

/** The first process of a machine. When it exits, the kernel kills all others with SIGKILL. */
const idle = 'trap exit TERM; echo ready; sleep infinity & wait'

/** $0 is the directory of the server, $1 its name, and $2 its loop device. */
const boot = `hostname "$1"; drive=$(stat -c '%Hr %Lr' "$2")
  mount -t tmpfs none "$0/dev"; cd "$0/dev"
  cp -a /dev/null /dev/zero /dev/urandom /dev/random /dev/fd /dev/stdin /dev/stdout /dev/stderr .
  mknod nvme1n1 b $drive; mkdir shm; mount --bind /dev/shm shm; cd /; mount --rbind "$0/dev" /dev
  mount -t tmpfs none /run; mount -t tmpfs none /var/lib; mount -m --bind "$0/peer" /var/lib/shoal
  mount -t tmpfs none /mnt; mount -m --bind "$0/../nas" /mnt/nas
  mount -t tmpfs none /srv
  ${idle}`

/** Stands in for `ssh SERVER shoal ...`, and sends the command to the socket of that server. */
const ssh = `#!/bin/sh
server=$1; shift; SHOAL_SERVER=unix:$(dirname "$0")/../$server/peer/run/shoal.sock exec "$@"`

/** A process in namespaces of its own. `pid` is that of the first process inside them. */
interface Machine {
  parent: ChildProcess
  pid: string
}

async function startMachine(script: string, ...args: string[]): Promise<Machine> {
  const flags = [...namespaces, '--fork', '--kill-child', '--mount-proc']
  const parent = spawn('unshare', [...flags, 'sh', '-ec', script, ...args], {
    stdio: ['ignore', 'pipe', 'inherit'],
  })
  await Promise.race([once(parent.stdout, 'data'), once(parent, 'exit')])
  return { parent, pid: (await tool('pgrep', '-P', `${parent.pid}`)).trim() }
}

/** Owns the servers p1 to p5, c1 and b1, and their switch. It needs root. Call `remove` in an `after` hook. */
export class GuideServers {
  /** The working directory of all commands, which the servers share. */
  readonly dir = mkdtempSync('/var/tmp/shoal-guide-')
  readonly #images = mkdtempSync('/dev/shm/shoal-guide-')
  readonly #loops = new LoopDevices()
  readonly #drives = new Map<string, string>()
  readonly #running = new Map<string, Machine>()

  /** Starts servers, and waits for their daemons. A server keeps its data from an earlier start. */
  async powerOn(...servers: string[]): Promise<void> {
    if (!this.#running.has('switch')) await this.#startSwitch()
    for (const name of servers) await this.powerOnWithoutDaemon(name)
    await Promise.all(servers.map(name => this.#startDaemon(name)))
  }

  /** Pulls the cable of a server, because a machine without power closes no connection, and kills it. */
  async powerOff(name: string): Promise<void> {
    if (name !== 'switch') await this.run('switch', `ip link delete ${name}`)
    const { parent, pid } = this.#running.get(name)!
    this.#running.delete(name)
    process.kill(Number(pid), 'SIGTERM')
    await once(parent, 'exit')
  }

  /** Runs a script on a server, and returns both of its outputs. @throws if the script fails. */
  run(name: string, script: string): Promise<string> {
    const enter = ['-t', this.#running.get(name)!.pid, ...namespaces]
    const path = `${this.dir}/bin:${dirname(shoalPath)}:$PATH`
    const prologue = `cd ${this.dir}; export PATH=${path} NO_COLOR=1; set -eo pipefail; exec 2>&1`
    return tool('nsenter', ...enter, 'bash', '-c', `${prologue}\n${script}`)
  }

  /** Returns the URI at which the test itself reaches the NBD export `volume` of a server. */
  nbdUri(name: string, volume: string): string {
    return `nbd+unix:///${volume}?socket=${this.dir}/${name}/peer/run/nbd.d/${volume}.sock`
  }

  /** Kills all servers, and deletes their data. */
  async remove(): Promise<void> {
    for (const name of [...this.#running.keys()].reverse()) await this.powerOff(name)
    this.#loops.release()
    for (const dir of [this.dir, this.#images]) rmSync(dir, { recursive: true })
  }

  async #startSwitch(): Promise<void> {
    for (const dir of ['bin', 'nas']) mkdirSync(join(this.dir, dir))
    writeFileSync(join(this.dir, 'bin/ssh'), ssh, { mode: 0o755 })
    const script = `ip link add switch up type bridge; ${idle}`
    this.#running.set('switch', await startMachine(script))
  }

  async #install(name: string): Promise<void> {
    for (const dir of ['dev', 'peer']) mkdirSync(join(this.dir, name, dir), { recursive: true })
    writeFileSync(join(this.dir, name, 'peer/shoal.toml'), '[data]\nio_threads = 1\n')
    await tool('truncate', '-s', '480G', join(this.#images, name))
    this.#drives.set(name, this.#loops.attach(join(this.#images, name)))
  }

  /** Starts a server as from a rescue system. */
  async powerOnWithoutDaemon(name: string): Promise<void> {
    if (!this.#drives.has(name)) await this.#install(name)
    const machine = await startMachine(boot, join(this.dir, name), name, this.#drives.get(name)!)
    this.#running.set(name, machine)
    const number = names.indexOf(name) + 1
    // A fixed hardware address keeps the neighbours' caches valid across a restart.
    const cable = `${name} netns ${this.#running.get('switch')!.pid} type veth peer eth0`
    const far = `address 02:00:00:00:00:0${number} netns ${machine.pid}`
    await tool('ip', 'link', 'add', ...`${cable} ${far}`.split(' '))
    await this.run('switch', `ip link set ${name} up master switch`)
    await this.run(
      name,
      `ip link set lo up; ip address add 10.0.0.${number}/24 dev eth0; ip link set eth0 up`,
    )
  }

  async #startDaemon(name: string): Promise<void> {
    await this.run(
      name,
      `rm -f /var/lib/shoal/run/shoal.sock
      setsid shoal daemon run </dev/null >>${name}/daemon.log 2>&1 &`,
    )
    await until(`the daemon of ${name}`, async () => {
      await this.run(name, 'test -S /var/lib/shoal/run/shoal.sock')
      return true
    })
  }
}
