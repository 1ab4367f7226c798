// Keeps synchronous file calls off the daemon's main thread. One such call on a disk that hangs would stop
// the API, gossip and every loop, just when the status is needed (docs/internals/processes.md).
// The rule covers each module that the daemon imports, directly or not.
import { importsOf } from './imports.ts'
import type { SourceFile } from './sources.ts'

const entryPoint = 'src/daemon/main.ts'

/** The helpers that make such calls for their caller. */
const synchronousHelpers = ['readFileBytes', 'readTextFile', 'readPidFile', 'writePidFile']

/** The only modules with such calls, by the reason why those cannot block the running daemon. */
const exceptions: Record<string, readonly string[]> = {
  'They use only /proc, /sys, /dev or /run, which are in memory': [
    'src/common/os/boot.ts',
    'src/common/os/floating-hosts.ts',
    'src/common/os/hypervisor.ts',
    'src/common/os/thread-times.ts',
    'src/common/ublk-probe.ts',
    'src/daemon/api/local-users.ts',
    'src/daemon/oom-score.ts',
    'src/disk/smartctl.ts',
    'src/disk/write-cache.ts',
    'src/drivers/mount/backup-device.ts',
    'src/drivers/mount/backup-mounts.ts',
    'src/filesystems/boot-units.ts',
    'src/filesystems/mappings.ts',
    'src/services/doctor/machine.ts',
    'src/services/failover/local-services.ts',
    'src/services/failover/servers/file-server-unit.ts',
    'src/services/failover/servers/floating-address.ts',
    'src/services/failover/servers/ganesha.ts',
    'src/services/failover/servers/nvme-server.ts',
    'src/services/failover/servers/nvmet.ts',
    'src/services/failover/servers/port-watchdog.ts',
    'src/services/failover/servers/server-process.ts',
    'src/services/failover/workloads/guard.ts',
    'src/services/failover/workloads/mount-points.ts',
    'src/services/failover/workloads/unit-set.ts',
    'src/ublk/drivers.ts',
  ],
  'They read before the daemon serves requests, or write when it exits': [
    'src/common/config.ts',
    'src/common/os/bounded-input.ts',
    'src/common/version.ts',
    'src/daemon/directory/old-level.ts',
    'src/daemon/log-output.ts',
    'src/daemon/self.ts',
    'src/drivers/docker/plugin-file.ts',
    'src/native.ts',
    'src/services/failover/workloads/unit-gate.ts',
  ],
  'They look up installed programs, which each spawn does synchronously too': [
    'src/common/os/program-path.ts',
    'src/common/os/start-daemon.ts',
    'src/services/failover/requirements.ts',
  ],
  'They write a pid file, which must follow its process without a gap': [
    'src/common/os/process-identity.ts',
    'src/daemon/control.ts',
    'src/daemon/data-process/process.ts',
    'src/daemon/directory/deleted-files.ts',
  ],
}

/** Returns the names by which a module can make synchronous file calls or wait for a child. */
export function synchronousImports({ text }: SourceFile): string[] {
  const imports = [...text.matchAll(/^import (?!type )([^']*) from '([^']+)'/gm)]
  return imports.flatMap(([, clause = '', source = '']) => {
    const names = clause.match(/\w+/g) ?? []
    if (!/^node:(fs|child_process)$/.test(source))
      return names.filter(name => synchronousHelpers.includes(name))
    return clause.startsWith('{') ? names.filter(name => name.endsWith('Sync')) : [clause]
  })
}

/** Describes each module of the daemon that breaks the rule, and each exception that is no longer needed. */
export function synchronousCallFaults(files: readonly SourceFile[]): string[] {
  const byPath = new Map(files.map(file => [file.path, file]))
  const reached = new Set([byPath.get(entryPoint)!])
  for (const file of reached) {
    // The import of a type loads nothing.
    const text = file.text.replace(/^import type [^']*'[^']+'/gm, '')
    for (const { to } of importsOf({ ...file, text }))
      if (byPath.has(to)) reached.add(byPath.get(to)!)
  }
  const callers = [...reached].filter(file => synchronousImports(file).length > 0)
  const allowed = Object.values(exceptions).flat()
  return [
    ...callers
      .filter(file => !allowed.includes(file.path))
      .map(file => `${file.path} imports ${synchronousImports(file)}: use node:fs/promises`),
    ...allowed
      .filter(path => byPath.has(path) && !callers.includes(byPath.get(path)!))
      .map(path => `${path} needs no exception in test/tidy/synchronous-calls.ts`),
  ]
}
