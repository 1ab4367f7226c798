// Pauses and resumes processes with SIGSTOP and SIGCONT, to imitate a suspended virtual machine.
import { readdirSync, readFileSync } from 'node:fs'
import { sleep } from '../sleep.ts'

/** Stops the processes and waits for every thread, since threads stop one after another. */
export async function pause(pids: readonly number[]): Promise<void> {
  for (const pid of pids) process.kill(pid, 'SIGSTOP')
  for (const pid of pids) while (!isStopped(pid)) await sleep(5)
}

/** Resumes processes that `pause` has stopped. */
export function resume(pids: readonly number[]): void {
  for (const pid of pids) process.kill(pid, 'SIGCONT')
}

function isStopped(pid: number): boolean {
  return readdirSync(`/proc/${pid}/task`).every(task => {
    const stat = readFileSync(`/proc/${pid}/task/${task}/stat`, 'utf8')
    return / [Tt] /.test(stat.replace(/\(.*\)/, ''))
  })
}
