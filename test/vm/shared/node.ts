// A guest on the network of a `NetCluster`, which runs a complete peer and takes shell commands from
// the test over a serial port (scripts/cluster-node.sh). Its root disk survives a kill.
import { type ChildProcess, execFileSync, spawn } from 'node:child_process'
import { EventEmitter, once } from 'node:events'
import { existsSync, readFileSync, rmSync } from 'node:fs'
import { connect, type Socket } from 'node:net'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { poll } from '../../../src/common/clock.ts'
import { runArguments, runPath } from '../guest.ts'

const bootLimitMs = 900_000

/** The surroundings of a `GuestNode`. */
export interface NodeOptions {
  /** The node is called n`number`, and has the address 10.77.0.1`number`. */
  number: number
  /** The tap device that connects it to the other peers. */
  tap: string
  /** An existing directory for its root disk and its socket. */
  dir: string
  /** The variables that scripts/cluster-node.sh describes. */
  env: Record<string, string>
  /** Replaces that script, for a machine that runs no peer. */
  script?: string
  /** Options for QEMU that add devices. */
  devices?: string[]
  /** See `GuestOptions`. It suits only a machine whose clock need not agree with another peer's. */
  isPaced?: boolean
}

/** One machine, which can be booted repeatedly. All its output is printed with its name. */
export class GuestNode {
  readonly name: string
  /** The lines that the machine has printed. */
  readonly lines: string[] = []
  /** Reports each of those lines, and the end of each boot. */
  readonly events = new EventEmitter<{ line: [string]; exit: [] }>()
  readonly #options: NodeOptions
  readonly #image: string
  readonly #pidFile: string
  #guest: ChildProcess | undefined
  #port: Socket | undefined
  /** Receives the exit code of the running command, or null if the guest has ended. */
  #onDone: (code: number | null) => void = () => {}

  constructor(options: NodeOptions) {
    this.name = `n${options.number}`
    this.#options = options
    this.#image = join(options.dir, `${this.name}.img`)
    this.#pidFile = join(options.dir, `${this.name}.pid`)
    execFileSync('mkfs.ext4', ['-q', '-E', 'lazy_itable_init=0', this.#image, '512M'])
  }

  get tap(): string {
    return this.#options.tap
  }

  get isRunning(): boolean {
    return this.#guest !== undefined
  }

  /** Boots the machine, and waits until its daemon answers, if it has one. Throws if it is running. */
  async boot(): Promise<void> {
    // A second guest would take the first one's place here, and nothing would ever end that one.
    if (this.isRunning) throw new Error(`${this.name} is already running`)
    const { number, tap, dir, env, script, isPaced = false } = this.#options
    const socket = join(dir, `${this.name}.sock`)
    const devices = [
      `-netdev tap,id=net,ifname=${tap},script=no,downscript=no`,
      `-device virtio-net-pci,netdev=net,romfile=,mac=52:54:00:00:77:0${number}`,
      `-chardev socket,id=commands,path=${socket},server=on,wait=off`,
      '-device isa-serial,chardev=commands,index=2',
      `-pidfile ${this.#pidFile}`,
      ...(this.#options.devices ?? []),
    ]
    const sizes = { limitSeconds: 5_400, memoryMib: 1536, cpus: 1 }
    const options = { ...sizes, isPaced, devices, keptImage: this.#image, args: [`${number}`] }
    const guest = spawn(runPath, runArguments(script ?? 'cluster-node', env, options), {
      env: { ...process.env, SHOAL_VM_FLAVOR: 'amd64' },
      stdio: ['ignore', 'pipe', 'inherit'],
    })
    this.#guest = guest
    createInterface(guest.stdout).on('line', line => this.#receive(line))
    guest.on('exit', () => {
      this.#guest = undefined
      this.events.emit('exit')
      this.#onDone(null)
    })
    const first = this.lines.length
    await this.#done('the boot')
    const hasDaemon = script === undefined && Boolean(env.SHOAL_VM_PROGRAM)
    const isReady = () =>
      !hasDaemon || this.lines.slice(first).some(line => line.includes('"msg":"ready"'))
    await poll(bootLimitMs, 200, () => isReady() || !this.isRunning || undefined)
    if (!isReady()) throw new Error(`the daemon of ${this.name} did not start`)
    this.#port = connect(socket).on('error', () => {})
  }

  /** Runs a shell script, which can call the functions of cluster-node.sh. Throws if it fails. */
  async run(script: string): Promise<void> {
    if (!this.isRunning) throw new Error(`${this.name} is not running`)
    this.#port!.write(`${script.replaceAll('\\', '\\\\').replaceAll('\n', '\\n')}\n`)
    await this.#done(script)
  }

  /** Cuts the power, if the machine is running. */
  async kill(): Promise<void> {
    this.#port?.destroy()
    // After any other signal, QEMU would flush its drives.
    if (this.#guest && existsSync(this.#pidFile))
      process.kill(Number(readFileSync(this.#pidFile, 'utf8')), 'SIGKILL')
    rmSync(this.#pidFile, { force: true })
    if (this.#guest?.kill()) await once(this.#guest, 'exit')
  }

  async #done(what: string): Promise<void> {
    const code = await new Promise<number | null>(resolve => {
      this.#onDone = resolve
    })
    if (code !== 0) throw new Error(`${this.name}: ${code ?? 'the guest ended'} from ${what}`)
  }

  #receive(line: string): void {
    const [, text = line, code] = /^(.*)shoal-vm-done:(\d+)$/.exec(line) ?? []
    this.lines.push(text)
    this.events.emit('line', text)
    if (text !== '') console.log(`${this.name}: ${text}`)
    if (code !== undefined) this.#onDone(Number(code))
  }
}
