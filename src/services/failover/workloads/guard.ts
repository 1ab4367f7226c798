// The guard is a shell process that starts a unit or a domain, watches it, and kills it at a deadline
// (docs/internals/failover.md, rule W2). It needs neither of Shoal's processes. The control process only
// exchanges files with it, and so never waits for systemd or libvirt.
import { existsSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { type Clock, uptimeMs } from '../../../common/clock.ts'
import { ServerProcess } from '../servers/server-process.ts'
import type { RunState } from './workload-server.ts'

/**
 * The shell functions for each kind. `inspect` prints why the cluster cannot manage `$target`. A manager
 * that does not answer proves nothing, so both `has_ended` and `is_gone` are then false.
 */
export const controls = {
  unit: `show() { systemctl show --value -p "$1" -- "$target"; }
inspect() {
  case $(systemctl show -p LoadState,ActiveState,UnitFileState,Type,TriggeredBy -- "$target") in
    '') echo 'systemd does not answer' ;;
    *=not-found*|*=masked*|*=bad-setting*) echo "systemd cannot load $target" ;;
    *Type=oneshot*) echo "$target has Type=oneshot, so what it starts cannot be watched or killed" ;;
    *TriggeredBy=[![:space:]]*) echo "$(show TriggeredBy) can start $target outside the cluster; mask that" ;;
    *=enabled*) echo "$target starts at boot; systemctl disable --now $target" ;;
    *=inactive*|*=failed*) ;;
    *) echo "$target runs outside the cluster; systemctl stop $target" ;;
  esac
}
start() { systemctl reset-failed -- "$target" 2>/dev/null; systemctl start -- "$target" 2>/dev/null; }
has_ended() { case $(show SubState) in dead|failed|exited|auto-restart*) ;; *) false ;; esac; }
explain() {
  [ "$(show SubState)" != exited ] || echo 'it has no process that could be watched;'
  echo "$(show Result), status $(show ExecMainStatus)"
  journalctl -q -o cat -n 2 "_SYSTEMD_INVOCATION_ID=$(show InvocationID)" 2>/dev/null
}
ask_to_stop() { systemctl stop --no-block -- "$target"; }
terminate() { ask_to_stop; [ "$(show SubState)" = stop-post ] || systemctl kill -s KILL -- "$target"; }
is_gone() { case $(show SubState) in dead|failed) ;; *) false ;; esac; }
`,
  domain: `domain() { verb=$1; shift; virsh -q -c qemu:///system "$verb" --domain "$target" "$@"; }
inspect() {
  info=$(domain dominfo 2>&1) || { echo $info; return; }
  case $(echo $info) in
    *'Autostart: enable'*) echo "$target starts at boot; virsh autostart --disable $target" ;;
    *"Name: $target UUID"*'State: shut off'*) ;;
    *"Name: $target UUID"*) echo "$target runs outside the cluster; virsh shutdown $target" ;;
    *) echo "$target is not the name of its domain" ;;
  esac
}
# Saved memory would not match disks that another peer has used since.
start() { domain start --force-boot; }
has_ended() {
  pid=$(cat "/run/libvirt/qemu/$target.pid" 2>/dev/null)
  ! grep -qsF "guest=$target," "/proc/\${pid:-0}/cmdline"
}
explain() { domain domstate --reason; }
ask_to_stop() { domain shutdown; }
terminate() { has_ended || kill -KILL "$pid"; }
is_gone() { has_ended; }
`,
}

/**
 * The guard itself starts the workload, so that a control process that was paused cannot do that late.
 * `deadline` is in the hundredths of a second of /proc/uptime. A start that is in flight at the deadline may
 * still take effect, so the kill is repeated until it has returned. A killed process that waits for its
 * volume remains while the peer is cut off, and systemd logs every kill, so later ones are less frequent.
 */
const guardScript = `cd "$1" || exit
target=$2 interval=$3 backoff=$4 kills=0
is_permitted() {
  read -r now _ </proc/uptime && read -r end <deadline || return
  left=$((end - \${now%.*}\${now#*.}))
  [ "$left" -gt 0 ]
}
watch() {
  start >error 2>&1
  status=$?
  : >returned
  while [ $status = 0 ]; do
    [ ! -e stop ] || ask_to_stop
    sleep "$interval"
    has_ended && break
    : >ready
  done
  explain >>error 2>&1
  : >ended
}
trap : WINCH
if is_permitted; then watch & else : >returned; fi
while is_permitted; do sleep "\${left}e-2" & is_permitted && wait $!; done
: >ending
while :; do
  [ -e returned ] && settled=true || settled=false
  terminate
  $settled && is_gone && break
  $settled && kills=$((kills + 1))
  if [ $kills -le 10 ]; then sleep 0.2; else sleep "$backoff"; fi
done
rm engaged
kill -KILL 0
`

/** The unchanging properties of a `Guard`. */
export interface GuardInit {
  /** One of `controls`. */
  control: string
  target: string
  /** An existing directory in memory for its files. */
  runDir: string
  logPath: string
  holdMs: number
  clock: Clock
}

/** Owns the guard process of one workload. A restarted control process finds it again. */
export class Guard {
  readonly #init: GuardInit
  readonly #process: ServerProcess

  constructor(init: GuardInit) {
    this.#init = init
    this.#process = new ServerProcess(init.runDir, init.logPath)
  }

  get state(): RunState {
    if (!this.#has('engaged')) return 'stopped'
    const hasEnded = this.#has('ended')
    const isDue = 10 * Number(readFileSync(this.#path('deadline'), 'utf8')) <= uptimeMs()
    if (isDue || this.#has('ending') || this.#process.state !== 'running') return 'ending'
    if (hasEnded) return this.#has('ready') ? 'exited' : 'failed'
    return this.#has('ready') ? 'running' : 'starting'
  }

  /** Returns what the manager has reported about a workload that has ended. */
  lastWords(): string {
    return readFileSync(this.#path('error'), 'utf8')
      .trim()
      .replace(/;?\s*\n\s*/g, '; ')
  }

  /** Starts a workload that is `stopped`, and lets it run until the monotonic time `untilMs`. */
  async start(untilMs: number): Promise<void> {
    this.#process.kill()
    for (const name of ['returned', 'ready', 'ended', 'ending', 'stop'])
      rmSync(this.#path(name), { force: true })
    this.#setDeadline(untilMs)
    writeFileSync(this.#path('engaged'), '')
    await this.#spawn()
  }

  extend(untilMs: number): void {
    if (this.state !== 'ending') this.#setDeadline(untilMs)
  }

  askToStop(): void {
    writeFileSync(this.#path('stop'), '')
  }

  /** Begins the kill. It never touches a unit or a domain that this peer has not started. */
  async kill(): Promise<void> {
    const isGuarded = this.#process.state === 'running'
    if (!this.#has('engaged')) return
    this.#setDeadline(-Infinity)
    // A process ignores this signal until it has a handler.
    if (isGuarded) return this.#process.signal('SIGWINCH')
    this.#process.kill()
    await this.#spawn()
  }

  /** In a scope of its own, the guard survives a kill or a freeze of the daemon's whole unit. */
  async #spawn(): Promise<void> {
    const { control, target, runDir, holdMs } = this.#init
    const seconds = [holdMs / 10_000, holdMs / 2_000].map(String)
    const shell = ['sh', this.#path('guard'), runDir, target, ...seconds] as const
    const scope = ['systemd-run', '--scope', '--quiet', '-p', 'DefaultDependencies=no'] as const
    const hasSystemd = process.getuid?.() === 0 && existsSync('/run/systemd/system')
    await this.#process.start({
      command: hasSystemd ? [...scope, ...shell] : [...shell],
      files: { guard: { text: control + guardScript, mode: 0o600 } },
      ...{ env: {}, dirs: [], grants: [] },
    })
  }

  /** The uptime is read first, so that a pause between the two readings shortens the permission. */
  #setDeadline(untilMs: number): void {
    const deadlineMs = uptimeMs() + untilMs - this.#init.clock.monotonicMs()
    writeFileSync(this.#path('deadline.new'), `${Math.max(0, Math.floor(deadlineMs / 10))}\n`)
    renameSync(this.#path('deadline.new'), this.#path('deadline'))
  }

  #has(name: string): boolean {
    return existsSync(this.#path(name))
  }

  #path(name: string): string {
    return join(this.#init.runDir, name)
  }
}
