// Controls the systemd units of a workload: those that the operator has listed, and their helpers
// (docs/internals/failover.md, rules W7 and W8).

import { existsSync, readFileSync } from 'node:fs'
import { readFile } from 'node:fs/promises'
import type { Clock } from '../../../common/clock.ts'
import { exists } from '../../../common/os/exists.ts'
import { run } from '../../../filesystems/file-systems.ts'
import { FailureCount, type Observation } from '../supervisor.ts'
import { isChangingPackages } from './packages.ts'
import type { Definition, Program } from './program.ts'
import {
  findMembers,
  hasType,
  lastWordsOf,
  namesIn,
  showUnits,
  systemctl,
  type Unit,
} from './systemd.ts'
import type { UnitGate } from './unit-gate.ts'

/**
 * The shell functions with which the guard starts, pauses and kills the units of a service. The
 * first of `$targets` is the generated target. The guard remembers the control groups, so that a
 * pause does not wait for systemd. It kills a frozen group before it thaws that, and it lets an
 * `ExecStopPost` finish. If systemd does not answer, `is_gone` is false.
 */
const control = `show() { property=$1; shift; systemctl show --value -p "$property" -- "$@"; }
find_groups() { found=$(show ControlGroup $targets) && printf '%s\\n' $found | sed '/^$/d' >>groups; }
each_group() {
  for group in $(sort -u groups); do
    [ ! -d "/sys/fs/cgroup$group" ] || "$1" "/sys/fs/cgroup$group" || return
  done
}
freeze() { echo 1 >"$1/cgroup.freeze"; }
thaw() { echo 0 >"$1/cgroup.freeze"; }
end_group() { echo 1 >"$1/cgroup.kill" && thaw "$1"; true; }
start() {
  : >groups
  systemctl reset-failed -- $targets 2>/dev/null
  systemctl start -- \${targets%% *} 2>/dev/null
  find_groups
}
is_gone() {
  states=$(show ActiveState $targets) && [ -n "$states" ] &&
    ! echo "$states" | grep -qvxE 'inactive|failed|'
}
ask_to_stop() { systemctl stop -- $targets; }
# A main process that has left its group, as that of LXC does by default, must be killed instead.
is_contained() {
  pids=$(show MainPID $targets) || return
  for pid in $pids; do [ "$pid" = 0 ] || grep -qsF -f groups "/proc/$pid/cgroup" || return; done
}
pause() { each_group freeze && find_groups && each_group freeze && is_contained; }
resume() { each_group thaw; }
terminate() {
  [ ! -e paused ] || each_group end_group
  systemctl stop --no-block -- $targets
  for unit in $targets; do
    [ "$(show SubState "$unit")" = stop-post ] || systemctl kill -s KILL -- "$unit" 2>/dev/null
  done
}
`

const dockerSettings = '/etc/docker/daemon.json'

/** Controls the systemd units of one workload, and counts their automatic restarts. */
export class UnitSet implements Program {
  readonly control = control
  readonly #listed: readonly string[]
  readonly #gate: UnitGate
  readonly #clock: Clock
  #members: Unit[] = []
  #restarts = new FailureCount()
  /** The last value of `NRestarts`, by unit. */
  readonly #restartCounts = new Map<string, number>()

  constructor(listed: readonly string[], gate: UnitGate, clock: Clock) {
    this.#listed = listed
    this.#gate = gate
    this.#clock = clock
  }

  async load(foreign: readonly string[]): Promise<Definition> {
    const members = await findMembers(this.#listed, foreign, showUnits)
    this.#members = members
    const services = members.filter(one => hasType(one, 'service'))
    const leak = await whyContainersEscape(members)
    // Such a command may be what ends a container, which a pause of the unit would leave running.
    const hasCleanup = services.some(one => one.ExecStopPost !== '')
    return {
      targets: [this.#gate.target, ...members.map(one => one.Id)],
      canPause: !hasCleanup && !usesHostDocker(members) && leak === null && canFreeze(),
      commands: Object.fromEntries(services.map(one => [one.Id, commandOf(one)])),
      doubt: (await whyStartWouldFail(members)) ?? leak,
    }
  }

  async adopt(): Promise<string | null> {
    const members = this.#members
    const obstacle = members.map(one => this.#obstacleOf(one)).find(one => one !== null)
    if (obstacle) return obstacle
    const services = members.filter(one => hasType(one, 'service'))
    if (
      services.every(one => one.Type === 'oneshot') &&
      !members.some(one => hasType(one, 'timer'))
    )
      return `${this.#listed[0]} keeps no process, so what it starts cannot be watched or killed`
    await this.#gate.install(this.#listed, members)
    // A helper remains after a stop of the units that need it, also after one by release 1.2.
    const strays = members.filter(runs).map(one => one.Id)
    if (strays.length > 0) await systemctl('stop', '--', ...strays)
    return null
  }

  /** A unit that is missing, as in the middle of a package upgrade, does not name its helpers. */
  async updateGate(): Promise<void> {
    const members = this.#members
    if (members.every(one => one.LoadState === 'loaded'))
      await this.#gate.install(this.#listed, members)
  }

  #obstacleOf(unit: Unit): string | null {
    const { Id } = unit
    if (unit.LoadState !== 'loaded') return `systemd cannot load ${Id} (${unit.LoadState})`
    const rival = this.#gate.rivalFor(unit)
    if (rival) return `${Id} belongs to the service ${rival}; to share it: systemctl enable ${Id}`
    if (runs(unit) && this.#isListed(unit))
      return `${Id} runs outside the cluster; systemctl stop ${Id}`
    return null
  }

  async observe(): Promise<Observation> {
    const units = await showUnits(this.#members.map(one => one.Id))
    const looping = units.find(one => this.#keepsRestarting(one))
    if (looping) return { state: 'ended', why: await explain(looping, 'keeps crashing') }
    const busy = units.find(one => isChanging(one) && !this.#isOccasional(one))
    if (busy) return { state: 'changing', why: `${busy.Id} is ${busy.ActiveState}` }
    const down = units.filter(one => this.#isDown(one))
    const failed = down.find(one => one.Result !== 'success')
    if (failed) return { state: 'ended', why: await explain(failed, 'has failed') }
    if (down.length === 0) return { state: 'healthy' }
    const { Id } = down[0]!
    const needed = namesIn(...down.flatMap(one => [one.Requires, one.BindsTo]))
    const broken = (await showUnits(needed)).find(isBroken)
    if (broken)
      return { state: 'ended', why: await explain(broken, `has failed, and ${Id} needs it`) }
    const skipped = down.find(isSkipped)?.Id
    if (skipped) {
      const why = `a condition of ${skipped} is not met; see: systemctl status ${skipped}`
      return { state: 'ended', why }
    }
    const maintenance = await hostMaintenance()
    if (maintenance) return { state: 'in_maintenance', why: `${Id} is stopped for ${maintenance}` }
    return { state: 'ended', why: await explain(down[0]!, 'has stopped') }
  }

  /**
   * Returns whether systemd has restarted a unit too often. A unit with `Restart=` can crash and
   * return between two observations.
   */
  #keepsRestarting({ Id, NRestarts }: Unit): boolean {
    const count = Number(NRestarts)
    const added = count - (this.#restartCounts.get(Id) ?? count)
    this.#restartCounts.set(Id, count)
    if (added <= 0 || !this.#restarts.add(this.#clock.monotonicMs())) return false
    this.#restarts = new FailureCount()
    return true
  }

  /** Returns whether a unit runs only when a socket, a timer or a path unit starts it. */
  #isOccasional(unit: Unit): boolean {
    return unit.TriggeredBy !== '' && !this.#isListed(unit)
  }

  /**
   * Returns whether a unit of the service has failed or ended. A helper may finish its work,
   * whereas a listed unit must keep running.
   */
  #isDown(unit: Unit): boolean {
    if (this.#isOccasional(unit)) return false
    if (unit.ActiveState === 'failed' || unit.SubState.startsWith('auto-restart')) return true
    if (!this.#isListed(unit)) return false
    const isOneshot = unit.Type === 'oneshot'
    return !isOneshot && (unit.ActiveState === 'inactive' || unit.SubState === 'exited')
  }

  /**
   * Returns whether the operator has named a unit for the service, or has named a target that
   * starts it.
   */
  #isListed({ Id }: Unit): boolean {
    return this.#members
      .slice(0, this.#listed.length)
      .some(
        one =>
          one.Id === Id ||
          (hasType(one, 'target') && namesIn(one.Wants, one.Requires).includes(Id)),
      )
  }

  remove(): Promise<void> {
    return this.#gate.remove()
  }
}

/**
 * Returns whether a unit is running or starting. A start that the gate refuses passes through other
 * states, and so does not count.
 */
function runs(unit: Unit): boolean {
  if (hasType(unit, 'slice', 'target')) return false
  return ['active', 'reloading'].includes(unit.ActiveState) || /^start/.test(unit.SubState)
}

function isChanging({ ActiveState, SubState, Job }: Unit): boolean {
  if (SubState.startsWith('auto-restart') || ['active', 'reloading'].includes(ActiveState))
    return false
  return Job !== '' || ['activating', 'deactivating'].includes(ActiveState)
}

/** A unit that has never been started has the same result, but no time. */
function isSkipped({ ConditionResult, ConditionTimestampMonotonic }: Unit): boolean {
  return ConditionResult === 'no' && Number(ConditionTimestampMonotonic) > 0
}

function isBroken(unit: Unit): boolean {
  return unit.LoadState !== 'loaded' || unit.ActiveState === 'failed'
}

/** Returns a sentence with the result of a unit's last run, and its last lines of output. */
async function explain(unit: Unit, outcome: string): Promise<string> {
  if (unit.LoadState !== 'loaded') return `${unit.Id} ${outcome}: it is ${unit.LoadState}`
  const result = `${unit.Result}, status ${unit.ExecMainStatus || 0}`
  return [`${unit.Id} ${outcome}: ${result}`, ...(await lastWordsOf(unit))].join('; ')
}

/** Returns the work of the host that stops units on purpose, or null. */
async function hostMaintenance(): Promise<string | null> {
  if (await isChangingPackages()) return 'a change of packages'
  const script = 'timeout 10 systemctl is-system-running || true'
  return (await run('sh', ['-c', script])).trim() === 'stopping' ? 'a shutdown' : null
}

function commandOf({ ExecStart, User }: Unit): string {
  return `${/argv\[\]=(.*?) ; /.exec(ExecStart)?.[1] ?? ''} as ${User || 'root'}`
}

async function whyStartWouldFail(members: Unit[]): Promise<string | null> {
  for (const { Id, ExecStart } of members) {
    const path = /path=(\/\S+)/.exec(ExecStart)?.[1]
    // The program may be on a volume, whose mount point is empty on a standby.
    if (path && /^\/(usr|s?bin)\//.test(path) && !(await exists(path)))
      return `${Id} runs ${path}, which does not exist`
  }
  const needed = namesIn(...members.flatMap(one => [one.Requires, one.BindsTo]))
  const services = [...new Set(needed)].filter(name => name.endsWith('.service'))
  const missing = (await showUnits(services)).find(one => one.LoadState !== 'loaded')
  return missing ? `the service needs ${missing.Id}, which is ${missing.LoadState}` : null
}

function usesHostDocker(members: Unit[]): boolean {
  if (members.some(one => one.Id === 'docker.service')) return false
  return members.some(one => /\bdocker(-compose)? /.test(one.ExecStart))
}

/**
 * Returns why the service's containers would keep running after it has stopped, or null. Docker's
 * containers are not in the control group of the unit that has asked for them.
 */
async function whyContainersEscape(members: Unit[]): Promise<string | null> {
  const remedy = 'see "Run Docker Compose" in the guide to services'
  if (usesHostDocker(members) && !members.some(one => / --rm /.test(one.ExecStart)))
    return `Docker is not a unit of the service, and can restart its containers on a standby; ${remedy}`
  if (!members.some(one => one.Id === 'docker.service')) return null
  const settings = await readFile(dockerSettings, 'utf8').catch(() => '')
  const parent = /"cgroup-parent"\s*:\s*"([^"]+)"/.exec(settings)?.[1]
  if (members.some(one => one.Id === parent)) return null
  return `Docker's containers are in no slice of the service, and would outlive it; ${remedy}`
}

/** Returns whether the kernel can freeze and kill a control group, which needs version 2 and Linux 5.14. */
function canFreeze(): boolean {
  const own = /^0::(.*)$/m.exec(readFileSync('/proc/self/cgroup', 'utf8'))?.[1]
  return existsSync(`/sys/fs/cgroup${own}/cgroup.kill`)
}
