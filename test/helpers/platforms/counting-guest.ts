// A guest that costs an emulator almost nothing: a boot sector that writes the number N to sector N of its
// own disk, about 18 times a second. The disk shows whether it is running, and whether it lost a write.
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync } from 'node:fs'
import { readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { tool } from '../cluster/demo-cluster.ts'
import { until } from '../until.ts'

/** The guest's boot sector. It writes through the BIOS (INT 13h, function 43h), and halts after an error. */
const source = `
  .code16
  xor %ax, %ax
  mov %ax, %ds
  sti
next:
  incl 0x7c00 + lba
  movl 0x7c00 + lba, %eax
  movl %eax, 0x8000
  mov $0x7c00 + packet, %si
  mov $0x4300, %ax
  mov $0x80, %dl
  int $0x13
  jc failed
  hlt
  jmp next
failed:
  cli
  hlt
packet:
  .word 16, 1, 0x8000, 0
lba:
  .quad 0
  .org 510
  .word 0xaa55
`
const checkedBytes = 8 * 2 ** 20

/** Assembles the boot sector in `dir`, and returns the path of that image. */
export async function buildCountingGuest(dir: string): Promise<string> {
  const [text, object, image] = ['s', 'o', 'img'].map(kind => join(dir, `guest.${kind}`))
  await writeFile(text!, source)
  await tool('as', '--32', '-o', object!, text!)
  await tool(
    'ld',
    '-m',
    'elf_i386',
    '-e',
    '0',
    '-Ttext=0',
    '--oformat=binary',
    '-o',
    image!,
    object!,
  )
  return image!
}

/**
 * Returns how many sectors the guest has written to a device or an NBD URI. `dir` is for a temporary file.
 * With `isStopped`, it throws if a later sector was written although an earlier one is missing.
 */
export async function countedSectors(
  disk: string,
  dir: string,
  isStopped = false,
): Promise<number> {
  const copy = join(dir, 'guest.copy')
  if (disk.startsWith('nbd'))
    await tool('qemu-img', 'dd', '-f', 'raw', 'bs=1M', 'count=8', `if=${disk}`, `of=${copy}`)
  else await tool('dd', `if=${disk}`, `of=${copy}`, 'bs=1M', 'count=8', 'iflag=direct')
  const bytes = await readFile(copy)
  const holds = Array.from(
    { length: checkedBytes / 512 - 1 },
    (_, at) => bytes.readUInt32LE((at + 1) * 512) === at + 1,
  )
  const count = holds.indexOf(false)
  if (isStopped && holds.lastIndexOf(true) >= count)
    throw new Error(`the write of sector ${count + 1} was lost`)
  return count
}

/** The guest in a QEMU of its own, on a block device that holds the boot sector. */
export class CountingGuest {
  static readonly #all: ChildProcess[] = []
  readonly disk: string
  readonly #dir: string
  readonly #qemu: ChildProcess
  #output = ''

  /** `dir` is for temporary files. `more` are further arguments of QEMU. */
  constructor(dir: string, disk: string, ...more: string[]) {
    const machine = ['-nodefaults', '-display', 'none', '-m', '16', '-monitor', 'stdio']
    const drive = ['-drive', `file=${disk},format=raw,if=virtio,cache=none,werror=report`]
    this.disk = disk
    this.#dir = dir
    this.#qemu = spawn('qemu-system-x86_64', [...machine, ...drive, ...more], {
      stdio: ['pipe', 'pipe', 'inherit'],
    })
    this.#qemu.stdout!.on('data', chunk => {
      this.#output += chunk
    })
    CountingGuest.#all.push(this.#qemu)
  }

  static killAll(): void {
    for (const qemu of CountingGuest.#all) qemu.kill('SIGKILL')
  }

  /** Waits until the guest has written further sectors. */
  async keepsWriting(): Promise<void> {
    const first = await countedSectors(this.disk, this.#dir)
    await until(
      'further writes',
      async () => (await countedSectors(this.disk, this.#dir)) > first + 5,
    )
  }

  /** Migrates the running guest to a new QEMU on `disk`, and ends this one. */
  async migrateTo(disk: string): Promise<CountingGuest> {
    const socket = join(this.#dir, `migration-${CountingGuest.#all.length}`)
    const target = new CountingGuest(this.#dir, disk, '-incoming', `unix:${socket}`)
    await until('the target to listen', () => existsSync(socket))
    this.#qemu.stdin!.write(`migrate unix:${socket}\ninfo migrate\n`)
    await until('the migration', () => /status:\s+completed/i.test(this.#output))
    await this.stop()
    return target
  }

  async stop(): Promise<void> {
    this.#qemu.stdin!.write('quit\n')
    await once(this.#qemu, 'exit')
  }
}
