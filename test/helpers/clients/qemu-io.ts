// Drives qemu-io line by line, as an independent NBD client that keeps its connection open. By default
// it does not reconnect, so every result refers to the original connection.
import { spawn } from 'node:child_process'
import { tool } from '../cluster/demo-cluster.ts'
import { hangGuardMs } from '../hang-guard.ts'

const prompt = 'qemu-io> '

/** A connected qemu-io process. */
export interface OpenClient {
  /** Writes 4 KiB filled with `byte`. Returns false on an I/O error or a closed connection. */
  write: (offset: number, byte: number) => Promise<boolean>
  /** Runs a command of qemu-io, and returns its output. */
  run: (command: string) => Promise<string>
  close: () => void
}

/** Returns QEMU's arguments for a raw image or a URI. QEMU itself does not understand `nbds://`. */
function imageArguments(target: string, reconnectSeconds = 0): string[] {
  const hasTls = target.startsWith('nbds://')
  if (!hasTls && reconnectSeconds === 0) return ['-f', 'raw', target]
  const { hostname, port, pathname, searchParams } = new URL(target)
  const common = `driver=nbd,export=${pathname.slice(1)},reconnect-delay=${reconnectSeconds}`
  if (!hasTls) return ['--image-opts', `${common},path=${searchParams.get('socket')}`]
  const credentials = `tls-creds-x509,id=tls,endpoint=client,dir=${searchParams.get('tls-certificates')}`
  const image = `${common},server.type=inet,server.host=${hostname},server.port=${port},server.keep-alive=on,tls-creds=tls`
  return ['--object', credentials, '--image-opts', image]
}

/** Connects to `uri`. A write waits `reconnectSeconds` for a new connection. Throws after an error. */
export async function openClient(uri: string, reconnectSeconds = 0): Promise<OpenClient> {
  const child = spawn('qemu-io', imageArguments(uri, reconnectSeconds), {
    stdio: ['pipe', 'pipe', 'pipe'],
  })
  let output = ''
  let notify: () => void = () => undefined
  const take = (chunk: Buffer) => {
    output += chunk
    notify()
  }
  child.stdout.on('data', take)
  child.stderr.on('data', take)
  child.on('exit', () => {
    output += prompt
    notify()
  })
  const untilPrompt = async () => {
    const end = setTimeout(() => child.kill('SIGKILL'), hangGuardMs)
    while (!output.includes(prompt)) {
      await new Promise<void>(resolve => {
        notify = resolve
      })
    }
    clearTimeout(end)
    const text = output.slice(0, output.lastIndexOf(prompt))
    output = ''
    return text
  }
  const hello = await untilPrompt()
  if (hello.trim() !== '') throw new Error(`qemu-io: ${hello}`)
  return {
    write: async (offset, byte) => {
      if (child.exitCode !== null) return false
      child.stdin.write(`write -P ${byte} ${offset} 4k\n`)
      return (await untilPrompt()).includes('wrote 4096/4096')
    },
    run: command => {
      child.stdin.write(`${command}\n`)
      return untilPrompt()
    },
    close: () => void child.kill('SIGKILL'),
  }
}

/** Runs qemu-io commands on a raw image or an NBD URI. Throws if one fails or reads other data. */
export async function qemuIo(target: string, ...commands: string[]): Promise<void> {
  const isReadOnly = commands.every(command => command.startsWith('read '))
  const mode = isReadOnly ? ['-r'] : ['-d', 'unmap']
  const args = [...mode, ...commands.flatMap(command => ['-c', command]), ...imageArguments(target)]
  const output = await tool('qemu-io', ...args)
  if (output.includes('failed')) throw new Error(`qemu-io ${args.join(' ')}: ${output}`)
}
