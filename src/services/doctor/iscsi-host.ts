// The checks of `shoal doctor --iscsi-host`, for a Linux machine that uses iSCSI exports
// (docs/operating/iscsi-nvme.md#iscsi). They need no daemon. A gateway itself needs no program and no module.

import { existsSync, readdirSync, readFileSync, realpathSync } from 'node:fs'
import { release } from 'node:os'
import { join } from 'node:path'
import { isInstalledIn } from '../../common/os/program-path.ts'
import { type Check, finding, ok, sortBySeverity } from './check.ts'

/** The programs that an iSCSI host needs, each with its Debian package. */
const programs = {
  iscsiadm: 'open-iscsi',
  iscsid: 'open-iscsi',
  multipath: 'multipath-tools',
  multipathd: 'multipath-tools',
}
const modules = ['iscsi_tcp', 'dm_multipath', 'dm_service_time', 'scsi_dh_alua']
/**
 * The shortest safe recovery timeout of a host. A gateway may apply a write for 4 s after its path
 * was abandoned (docs/internals/iscsi.md).
 */
const recoverySecondsMin = 5

/** Checks the machine whose root directory is `root`, and returns the results, most severe first. */
export function runIscsiHostChecks(root = '/', kernel = release()): Check[] {
  return sortBySeverity([
    checkPrograms(root),
    checkModules(root, kernel),
    checkMultipathSettings(root),
    checkRecoveryTimeouts(root),
  ])
}

function checkPrograms(root: string): Check {
  const missing = Object.entries(programs).filter(([name]) => !isInstalledIn(root, name))
  if (missing.length === 0) return ok('iscsi_programs', 'installed')
  const message = `these programs are missing: ${missing.map(([name]) => name).join(', ')}`
  const packages = [...new Set(missing.map(([, from]) => from))].join(' ')
  return finding('error', 'iscsi_programs', message, `on Debian: apt-get install ${packages}`)
}

function checkModules(root: string, kernel: string): Check {
  const lists = ['modules.dep', 'modules.builtin'].map(name =>
    read(root, 'lib/modules', kernel, name),
  )
  const known = lists.join('\n').replaceAll('-', '_')
  const isAvailable = (name: string) =>
    existsSync(join(root, 'sys/module', name)) || known.includes(`/${name}.ko`)
  const missing = modules.filter(name => !isAvailable(name))
  if (missing.length === 0) return ok('iscsi_modules', 'available')
  const message = `Linux ${kernel} lacks these modules: ${missing.join(', ')}`
  return finding('error', 'iscsi_modules', message, "install the kernel's full set of modules")
}

function checkMultipathSettings(root: string): Check {
  const dir = 'etc/multipath/conf.d'
  const parts = list(root, dir).filter(name => name.endsWith('.conf'))
  const texts = [read(root, 'etc/multipath.conf'), ...parts.map(name => read(root, dir, name))]
  const hasLine = (pattern: RegExp) => texts.some(text => pattern.test(text))
  const hasSettings = hasLine(/^\s*vendor\s+"?\^?SHOAL/m)
  if (hasSettings && hasLine(/^\s*recheck_wwid\s+"?yes/m))
    return ok('multipath', 'has the settings for Shoal')
  const message = hasSettings
    ? 'multipath lacks recheck_wwid: a path that returns may lead to another volume'
    : 'multipath has no settings for Shoal: I/O fails while all paths are down'
  const next = `copy /usr/share/shoal/multipath/shoal.conf to /${dir}/, then: multipathd reconfigure`
  return finding('warn', 'multipath', message, next)
}

/**
 * Checks that no iSCSI session of a Shoal disk gives its path up too early. It reads the value of
 * the running session, which includes what multipathd has set.
 */
function checkRecoveryTimeouts(root: string): Check {
  const name = 'recovery_timeout'
  const isShoal = (disk: string) =>
    read(root, 'sys/block', disk, 'device/vendor').trim() === 'SHOAL'
  const disks = list(root, 'sys/block').filter(isShoal)
  const early = disks.filter(disk => {
    const session = realpathSync(join(root, 'sys/block', disk)).match(/\/(session\d+)\//)?.[1]
    const seconds = session ? read(root, 'sys/class/iscsi_session', session, 'recovery_tmo') : ''
    // A negative value means that the session never gives up.
    return /^\d/.test(seconds) && Number(seconds) < recoverySecondsMin
  })
  if (early.length === 0) return ok(name, `safe on all ${disks.length} paths`)
  const message = `${early.join(', ')} fail over in less than 5 s: an old write may overwrite newer data`
  const next = 'set fast_io_fail_tmo and node.session.timeo.replacement_timeout to at least 5'
  return finding('error', name, message, next)
}

function read(...parts: string[]): string {
  try {
    return readFileSync(join(...parts), 'utf8')
  } catch {
    return ''
  }
}

function list(...parts: string[]): string[] {
  return existsSync(join(...parts)) ? readdirSync(join(...parts)) : []
}
