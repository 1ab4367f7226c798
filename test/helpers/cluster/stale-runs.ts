// Removes what a killed test has left behind: network namespaces with running peers, bridges and
// directories. Their names contain the PID of the test that created them. `NetCluster` calls this
// before it starts.
import { execFileSync } from 'node:child_process'
import { readdirSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'

const namespaceName = /^sh(\d+)-p\d+$/
const directoryName = /^shoal-net-(\d+)-/

/** Returns the name prefix for the network resources of the test process `pid`. */
export function tagOf(pid: number): string {
  return `sh${pid}`
}

/** Returns the names of the bridges that a test with this tag may have. */
export function bridgesOf(tag: string): string[] {
  return [tag, `${tag}b`, `${tag}c`]
}

/** Removes the resources of all test processes that no longer exist. */
export function clearStaleRuns(): void {
  const names = run('ip', 'netns', 'list')
    .split('\n')
    .map(line => line.split(' ')[0]!)
  const tags = new Set<string>()
  for (const name of names) {
    const pid = Number(namespaceName.exec(name)?.[1] ?? 0)
    if (pid === 0 || isTesting(pid)) continue
    tags.add(tagOf(pid))
    for (const inside of run('ip', 'netns', 'pids', name).split('\n')) kill(Number(inside))
    run('ip', 'netns', 'del', name)
  }
  for (const bridge of [...tags].flatMap(bridgesOf)) run('ip', 'link', 'del', bridge)
  for (const name of readdirSync(tmpdir())) {
    const pid = Number(directoryName.exec(name)?.[1] ?? 0)
    if (pid > 0 && !isTesting(pid)) rmSync(join(tmpdir(), name), { recursive: true, force: true })
  }
}

/** Checks the command line, because the PID may have been reused by an unrelated process. */
function isTesting(pid: number): boolean {
  try {
    return readFileSync(`/proc/${pid}/cmdline`, 'utf8').includes('test/')
  } catch {
    return false
  }
}

function kill(pid: number): void {
  if (!(pid > 1)) return
  try {
    process.kill(pid, 'SIGKILL')
  } catch {}
}

/** Ignores failures, which occur harmlessly when two tests clean up at the same time. */
function run(command: string, ...args: string[]): string {
  try {
    return execFileSync(command, args, { encoding: 'utf8', stdio: ['ignore', 'pipe', 'ignore'] })
  } catch {
    return ''
  }
}
