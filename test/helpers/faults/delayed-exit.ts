// Delays the exit of one thread of another process, as a busy processor or a hung disk would.
import { spawn } from 'node:child_process'
import { once } from 'node:events'

/**
 * Makes the thread `tid` pause when it is about to exit. Returns the function that lets it finish.
 * This uses ptrace(2), and therefore needs root on most systems.
 */
export async function delayExit(tid: number): Promise<() => Promise<void>> {
  const script = `
my ($ptrace, $seize, $trace_exit) = (${process.arch === 'x64' ? 101 : 117}, 0x4206, 0x40);
syscall($ptrace, $seize, ${tid}, 0, $trace_exit) == 0 or die $!;
syswrite STDOUT, 'attached';
<STDIN>`
  const tracer = spawn('perl', ['-e', script], { stdio: ['pipe', 'pipe', 'inherit'] })
  const exited = once(tracer, 'exit')
  await Promise.race([once(tracer.stdout, 'data'), exited])
  if (tracer.exitCode !== null) throw new Error(`cannot trace thread ${tid}`)
  return async () => {
    tracer.stdin.end()
    await exited
  }
}
