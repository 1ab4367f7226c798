// Writes the files through which systemd keeps the units of a service from starting without this peer's
// permission (docs/internals/failover.md, rule W7). They are in /etc, because they must be in force from the
// first moment of a boot, and they need no program of Shoal.

import { existsSync, readdirSync, readFileSync } from 'node:fs'
import { mkdir, open, readdir, readFile, rename, rm, rmdir } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { ShoalError } from '../../../common/errors.ts'
import { isName } from '../../../common/names.ts'
import { exists } from '../../../common/os/exists.ts'
import { hasType, namesIn, showUnits, systemctl, type Unit } from './systemd.ts'

const unitDir = '/etc/systemd/system'
const prefix = 'shoal-service-'
const header = '# Shoal has generated this file, and deletes it together with the service.\n'

/** Returns the `note` of each gate on this machine. */
export function gateNotes(): string[] {
  const names = existsSync(unitDir) ? readdirSync(unitDir) : []
  return names
    .filter(name => name.startsWith(prefix) && name.endsWith('.target'))
    .flatMap(name => /^X-Shoal=(.*)$/m.exec(readFileSync(join(unitDir, name), 'utf8'))?.[1] ?? [])
}

/**
 * Keeps the units of one service from starting unless this peer serves it, through a systemd target
 * and a drop-in for each unit. A further unit covers the mount points early in each boot.
 */
export class UnitGate {
  /** The name of the generated target. */
  readonly target: string
  readonly #name: string
  readonly #dropIn: string
  readonly #runDir: string
  readonly #note: string
  readonly #coverUnit: string
  readonly #covers: readonly string[]
  /** Whether systemd has yet to read the files; undefined until `install` has found that out. */
  #needsReload: boolean | undefined

  /**
   * Creates the gate of one service.
   * @param name The name of the service, which must be valid for `install`.
   * @param runDir The directory with the files of the service's guard.
   * @param note One line, by which the daemon recognizes the service after a boot.
   * @param covers The shell commands that cover the service's mount points.
   */
  constructor(name: string, runDir: string, note: string, covers: readonly string[]) {
    this.target = `${prefix}${name}.target`
    this.#name = name
    this.#dropIn = `${prefix}${name}.conf`
    this.#runDir = runDir
    this.#note = note
    this.#coverUnit = `${prefix}${name}-cover.service`
    this.#covers = covers
  }

  /** Returns the other service to which a unit belongs, if any. */
  rivalFor(unit: Unit): string | undefined {
    const names = namesIn(unit.DropInPaths).map(path => path.split('/').at(-1)!)
    const other = names.find(name => name.startsWith(prefix) && name !== this.#dropIn)
    return other?.slice(prefix.length, -'.conf'.length)
  }

  /**
   * Makes the target start the `listed` units, and gates exactly the `members`. Idempotent.
   * @throws ShoalError `refused` if systemd has not accepted the gate; `io`.
   */
  async install(listed: readonly string[], members: readonly Unit[]): Promise<void> {
    // An earlier control process may have ended between a change and the reload, which is slow.
    this.#needsReload ??= members.some(one => one.NeedDaemonReload === 'yes')
    const slices = members.filter(one => hasType(one, 'slice')).map(one => one.Id)
    const files = new Map([[join(unitDir, this.target), this.#targetText(listed)]])
    for (const unit of members)
      files.set(join(unitDir, `${unit.Id}.d`, this.#dropIn), this.#dropInText(unit, slices))
    if (this.#covers.length > 0) {
      const wish = `${header}[Unit]\nWants=${this.#coverUnit}\n`
      files.set(join(unitDir, this.#coverUnit), this.#coverText())
      files.set(join(unitDir, 'sysinit.target.d', this.#dropIn), wish)
    }
    await this.#replaceFiles(files)
    await this.#requireLoaded(members.map(one => one.Id))
  }

  /**
   * Asks systemd what it has read. A reload succeeds even if systemd ignores a file or a line, and a
   * later drop-in of the operator can reset the condition.
   */
  async #requireLoaded(names: readonly string[]): Promise<void> {
    const [target, ...members] = await showUnits([this.target, ...names])
    if (target!.LoadState !== 'loaded')
      throw new ShoalError('refused', `systemd cannot load ${this.target} (${target!.LoadState})`)
    const ungated = members.find(one => !this.#isGated(one))?.Id
    if (ungated === undefined) return
    const message = `systemd does not apply ${this.#dropIn} to ${ungated}, which could start on a standby`
    throw new ShoalError('refused', `${message}; see: systemctl cat ${ungated}`)
  }

  /** `systemctl show` cannot print the conditions of a unit that is no service. */
  #isGated(unit: Unit): boolean {
    if (!namesIn(unit.PartOf).includes(this.target)) return false
    return !hasType(unit, 'service') || unit.ExecCondition.includes(`cd ${this.#runDir} `)
  }

  /** Deletes the files, after which the units start like any others. */
  async remove(): Promise<void> {
    if (isName(this.#name) && (await exists(join(unitDir, this.target))))
      await this.#replaceFiles(new Map())
  }

  #targetText(listed: readonly string[]): string {
    const description = `Description=Shoal service ${this.#name}`
    return `${header}[Unit]\n${description}\nWants=${listed.join(' ')}\nX-Shoal=${this.#note}\n`
  }

  /**
   * Returns the unit that covers the mount points before any ordinary unit can write there. Each later start
   * of another unit pulls it in too, so it does nothing once the daemon has created the service's directory.
   */
  #coverText(): string {
    const unit = [
      `Description=Cover the mount points of the Shoal service ${this.#name}`,
      'DefaultDependencies=no',
      'After=local-fs.target',
      'Before=sysinit.target systemd-tmpfiles-setup.service',
      `ConditionPathExists=!${this.#runDir}`,
    ]
    const starts = this.#covers.map(
      one => `ExecStart=-/bin/sh -c '${one.replace(/[$%]/g, '$&$&')}'`,
    )
    const service = ['Type=oneshot', 'RemainAfterExit=yes', ...starts]
    return `${header}[Unit]\n${unit.join('\n')}\n\n[Service]\n${service.join('\n')}\n`
  }

  /**
   * Returns the drop-in that keeps a unit from starting unless this peer serves its service.
   * systemd 257 skips `ConditionPathExists` at an automatic restart, so a service needs
   * `ExecCondition`. At a shutdown, a service stops while Shoal still serves its volumes, and
   * before the slice of its containers.
   */
  #dropInText(unit: Unit, slices: string[]): string {
    const common = `${header}[Unit]\nPartOf=${this.target}\n`
    if (hasType(unit, 'slice', 'target')) return common
    if (!hasType(unit, 'service')) return `${common}ConditionPathExists=${this.#runDir}/engaged\n`
    const after = unit.DefaultDependencies === 'yes' ? ['shoal.service', ...slices] : []
    const isPermitted = `cd ${this.#runDir} && [ ! -e ending ] && read end <deadline && read now _ </proc/uptime && [ $\${now%%.*}$\${now#*.} -lt $$end ]`
    const refusal = `echo "Not started, because this peer does not serve the Shoal service ${this.#name}."`
    const script = `{ ${isPermitted}; } 2>/dev/null || { ${refusal}; exit 1; }`
    return `${common}After=${after.join(' ')}\n\n[Service]\nExecCondition=+/bin/sh -c '${script}'\n`
  }

  /**
   * Writes the `wanted` unit files, and deletes the other files of this gate. The target is written
   * first and deleted last, because `gateNotes` finds the others through it.
   */
  async #replaceFiles(wanted: ReadonlyMap<string, string>): Promise<void> {
    for (const [path, text] of wanted) {
      if ((await readFile(path, 'utf8').catch(() => null)) === text) continue
      this.#needsReload = true
      await writeDurably(path, text)
    }
    const dirs = (await readdir(unitDir)).filter(name => name.endsWith('.d'))
    const dropIns = dirs.map(dir => join(unitDir, dir, this.#dropIn))
    for (const path of [...dropIns, join(unitDir, this.#coverUnit), join(unitDir, this.target)]) {
      if (wanted.has(path) || !(await exists(path))) continue
      this.#needsReload = true
      await rm(path)
      // This fails if the operator has drop-ins of their own.
      if (dropIns.includes(path)) await rmdir(dirname(path)).catch(() => undefined)
    }
    if (this.#needsReload) await systemctl('daemon-reload')
    this.#needsReload = false
  }
}

/**
 * Replaces a file atomically and durably. A gate that a power failure has truncated would let its
 * unit start at the next boot.
 */
async function writeDurably(path: string, text: string): Promise<void> {
  await mkdir(dirname(path), { recursive: true, mode: 0o755 })
  const file = await open(`${path}.new`, 'w', 0o644)
  await file
    .writeFile(text)
    .then(() => file.sync())
    .finally(() => file.close())
  await rename(`${path}.new`, path)
  const dir = await open(dirname(path))
  await dir.sync().finally(() => dir.close())
}
