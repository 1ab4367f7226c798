// Runs tests that only compute beside the later stages, at idle priority. The tests with real processes
// spend much of their time waiting, and the cores would otherwise be unused then.
import { spawnSync } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { type Finished, type Limits, runLimited } from './process.ts'
import type { Result } from './result.ts'

/**
 * Each program has a session of its own, and Linux may share the cores between sessions before it
 * considers the priority of a thread (sched(7), "The autogroup feature"). Both are therefore lowered.
 */
const atIdlePriority =
  '{ echo 19 >/proc/self/autogroup; chrt --idle --pid 0 $$; } 2>/dev/null; exec "$@"'

/** A queue of jobs that run one at a time. They must not depend on real time. */
export class Background {
  readonly #report: (result: Result) => void
  #queue = Promise.resolve()
  #isYielding = true
  /** The process that runs at idle priority. */
  #pid: number | undefined

  /** `report` receives the result of each job when it ends. */
  constructor(report: (result: Result) => void) {
    this.#report = report
  }

  /** Appends a job, which starts its programs with `run`. */
  add(job: (run: typeof runLimited) => Promise<Result>): void {
    this.#queue = this.#queue.then(async () => this.#report(await job(this.#run)))
  }

  /** Waits for all jobs, at normal priority so that other users of the machine cannot starve them. */
  finish(): Promise<void> {
    this.#isYielding = false
    if (this.#pid !== undefined) restorePriority(this.#pid)
    return this.#queue
  }

  readonly #run = async (command: string, args: string[], limits: Limits): Promise<Finished> => {
    if (!this.#isYielding) return runLimited(command, args, limits)
    const finished = await runLimited('sh', ['-c', atIdlePriority, 'sh', command, ...args], {
      ...limits,
      // The program may get no processor time until the other stages have ended.
      limitMs: 4 * limits.limitMs,
      onStart: pid => {
        this.#pid = pid
      },
    })
    this.#pid = undefined
    return finished
  }
}

/** Only root may leave the idle policy. Other users regain the share of the session. */
function restorePriority(pid: number): void {
  spawnSync('chrt', ['--all-tasks', '--other', '--pid', '0', String(pid)])
  try {
    writeFileSync(`/proc/${pid}/autogroup`, '0')
  } catch {
    // The process has exited, or the kernel has no autogroups.
  }
}
