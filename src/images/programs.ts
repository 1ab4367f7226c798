// Runs the programs that read and write the data of an import, such as qemu-img and curl. Each of them
// ends with this process, so that an interrupted import leaves nothing running.

import { type ChildProcess, type IOType, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { Readable } from 'node:stream'
import { text } from 'node:stream/consumers'
import { ShoalError } from '../common/errors.ts'
import { isInPath } from '../common/os/program-path.ts'

/** The packages of the programs whose name is not that of their package. */
const packages: Record<string, string> = {
  blkid: 'util-linux',
  'qemu-img': 'qemu-utils or qemu-img',
  'qemu-io': 'qemu-utils or qemu-img',
  'qemu-nbd': 'qemu-utils or qemu-img',
  setpriv: 'util-linux',
  virsh: 'libvirt-clients or libvirt-client',
  xz: 'xz-utils or xz',
}

/** How a program has ended. `status` is null after a signal, and `errors` is its standard error. */
export interface Exit {
  status: number | null
  errors: string
}

/** A running program. */
export interface Program {
  child: ChildProcess
  output: Readable
  exit: Promise<Exit>
}

/** Starts a command. @throws ShoalError `unsupported` if its program is not installed. */
export function start(command: string[], input: IOType | Readable | number = 'ignore'): Program {
  const missing = ['setpriv', command[0]!].find(program => !isInPath(program))
  if (missing) {
    throw new ShoalError('unsupported', `${missing} is not installed`, {
      next: `install the package ${packages[missing] ?? missing}`,
    })
  }
  const child = spawn('setpriv', ['--pdeathsig', 'KILL', ...command], {
    stdio: [input, 'pipe', 'pipe'],
    env: { ...process.env, LC_ALL: 'C.UTF-8', LANGUAGE: '' },
  })
  const exit = Promise.all([once(child, 'exit'), text(child.stderr!)]).then(
    ([[status, signal], errors]) => ({
      status,
      errors: errors.trim() || (signal ? `${command[0]} was ended by ${signal}` : ''),
    }),
  )
  return { child, output: child.stdout!, exit }
}

/** Runs a command to its end, and also returns its standard output. Throws like `start`. */
export async function run(...command: string[]): Promise<Exit & { output: string }> {
  const program = start(command)
  const [output, exit] = await Promise.all([text(program.output), program.exit])
  return { ...exit, output }
}

/** Runs a command that no image can make fail. @throws ShoalError `io` if it fails all the same. */
export async function runOrThrow(...command: string[]): Promise<string> {
  const { status, errors, output } = await run(...command)
  if (status === 0) return output
  throw new ShoalError('io', `${command[0]} ${command[1]} has failed`, { why: errors })
}

/** Runs `work` with a private directory for small files, and deletes that afterwards. */
export async function withScratchDir<T>(work: (dir: string) => Promise<T>): Promise<T> {
  const dir = await mkdtemp(join(tmpdir(), 'shoal-import-'))
  return work(dir).finally(() => rm(dir, { recursive: true }))
}

/** Returns the file name by which QEMU opens a block node with these options. */
export function nodeName(options: object): string {
  return `json:${JSON.stringify(options)}`
}

/**
 * Creates the qcow2 image `path`, which reads like `backing` and then as zeros up to `size` bytes.
 * `options` are those of `qemu-img create -o`.
 */
export async function createOverlay(
  path: string,
  backing: { name: string; format: string },
  size: number,
  options: string[] = [],
): Promise<void> {
  const flags = [...options.flatMap(one => ['-o', one]), '-b', backing.name, '-F', backing.format]
  await runOrThrow('qemu-img', 'create', '-q', '-u', '-f', 'qcow2', ...flags, path, `${size}`)
}
