// Runs a systemd unit or a libvirt domain on this machine, with its devices, mounts and floating address.
// `WorkloadServer` decides when.
import { existsSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { type Clock, poll } from '../../../common/clock.ts'
import { ShoalError } from '../../../common/errors.ts'
import { retry } from '../../../common/retry.ts'
import { run, unmount } from '../../../filesystems/file-systems.ts'
import { sealMountPoint, unsealMountPoint } from '../../../filesystems/mount-point.ts'
import { mountAt } from '../../../filesystems/mount-table.ts'
import type { VolumeMounter } from '../../../filesystems/volume-mounter.ts'
import type { Devices } from '../../../ublk/devices.ts'
import { whyUnsupported } from '../requirements.ts'
import { describe } from '../runner.ts'
import { FloatingAddress } from '../servers/floating-address.ts'
import { hasSpace, whyStopped } from '../servers/share-volume.ts'
import { whyForbidden } from './allow-list.ts'
import { controls, Guard } from './guard.ts'
import type { RunState, WorkloadHost, WorkloadSpec } from './workload-server.ts'

/** The unchanging properties of a workload, and the dependencies of its host. */
export interface ProgramHostInit {
  spec: WorkloadSpec
  kind: keyof typeof controls
  /** An existing directory in memory. */
  runDir: string
  logPath: string
  devices: Devices
  mounter: VolumeMounter
  holdMs: number
  clock: Clock
}

/** This machine must not activate the LVM volumes of a guest, nor restore a device after a boot. */
const attachment = { via: 'auto', transient: true, no_probe: true } as const
const inspectionPollMs = 20

/** Owns the mounts, the address and the guard of one workload. */
export class ProgramHost implements WorkloadHost {
  readonly #init: ProgramHostInit
  readonly #guard: Guard
  readonly #address: FloatingAddress | null
  readonly #mounts: { id: number; name: string; dir: string; marker: string; seal: string }[]
  /** The result of the last inspection; undefined before the first. */
  #obstacle: string | null | undefined
  #isInspecting = false
  #starts = 0
  #sealing: Promise<unknown> | undefined

  constructor(init: ProgramHostInit) {
    const { spec, kind, runDir, clock } = init
    this.#init = init
    this.#guard = new Guard({ ...init, control: controls[kind], target: spec.target })
    this.#address = spec.address === null ? null : new FloatingAddress(spec.address, clock)
    this.#mounts = spec.volumes.flatMap(({ id, name, dir }, at) => {
      const files = { marker: join(runDir, `mounted-${at}`), seal: join(runDir, `sealed-${at}`) }
      return dir === null ? [] : [{ id, name, dir, ...files }]
    })
  }

  get state(): RunState {
    return this.#guard.state
  }

  lastWords(): string {
    return this.#guard.lastWords()
  }

  /** It inspects in the background, because a manager that hangs must not delay the other services. */
  async whyUnfit(): Promise<string | null> {
    const { spec, kind, holdMs } = this.#init
    const fault =
      whyForbidden(spec) ??
      whyUnsupported(this.#address ? [kind, 'address'] : [kind]) ??
      this.#address?.whyUnfit()
    if (fault) return fault
    if (this.state !== 'stopped') return null
    if (this.#isInspecting) return this.#obstacle ?? null
    this.#isInspecting = true
    const starts = this.#starts
    void this.#inspect().then(obstacle => {
      this.#obstacle = starts === this.#starts ? obstacle : null
      this.#isInspecting = false
    })
    return (await poll(holdMs / 5, inspectionPollMs, () => this.#obstacle)) ?? null
  }

  /** Returns why the workload cannot start here, or null. A link may come from another volume. */
  async #inspect(): Promise<string | null> {
    const { spec, kind, holdMs, devices } = this.#init
    for (const { name } of spec.volumes) {
      const refusal = await devices.refusePersistent(name).catch(describe)
      if (refusal) return refusal
    }
    const dirs = this.#mounts.filter(one => !existsSync(one.marker)).map(one => one.dir)
    const script = `${controls[kind]}target=$0
      for dir; do
        cd -P "$dir" && [ "$PWD" = "$dir" ] || { echo "$dir must be a directory, without links"; exit; }
      done
      cd /; inspect`
    for (const dir of dirs)
      if (await mountAt(dir)) return `another file system is mounted at ${dir}`
    const args = [String(holdMs / 1_000), 'sh', '-c', script, spec.target, ...dirs]
    const found = await run('timeout', args).catch(() => `the inspection of its ${kind} hangs`)
    if (found !== '') return describe(new ShoalError('refused', found.trim()))
    this.#sealing ??= this.#seal()
    await this.#sealing
    return null
  }

  /**
   * Keeps a unit that is started without its volume from writing into the bare mount points. A file system
   * that does not support that is no reason to refuse the service.
   */
  #seal(): Promise<unknown> {
    const all = this.#mounts.map(async ({ dir, seal }) => {
      writeFileSync(seal, '')
      await sealMountPoint(dir)
    })
    return Promise.allSettled(all)
  }

  /** The record may name any directory, so this unseals only what `#seal` has sealed. */
  async remove(): Promise<void> {
    // An inspection that is still running must not seal them afterwards.
    this.#sealing ??= Promise.resolve()
    await this.#sealing
    for (const { dir, seal } of this.#mounts) if (existsSync(seal)) await unsealMountPoint(dir)
  }

  async whyImpaired(): Promise<string | null> {
    for (const { name, dir } of this.#mounts)
      if (!(await mountAt(dir))) return `${name} has been unmounted from ${dir}`
    const faults = await Promise.all(this.#mounts.map(one => whyStopped(one.dir)))
    return faults.find(one => one !== null) ?? null
  }

  isRepairable(): Promise<boolean> {
    return hasSpace(this.#init.mounter)
  }

  async attach(): Promise<void> {
    const request = { ...attachment, read_only: false, queues: 0, takeover: false }
    for (const { name } of this.#init.spec.volumes)
      await this.#init.devices.attach({ ...request, volume: name })
  }

  async setUp(isFirst: boolean): Promise<void> {
    const { spec, mounter } = this.#init
    const obstacle = whyForbidden(spec) ?? (this.state === 'stopped' ? await this.#inspect() : null)
    if (obstacle !== null) throw new ShoalError('refused', obstacle)
    if (isFirst) await this.#address?.refuseIfInUse()
    for (const { id, name, dir, marker } of this.#mounts) {
      writeFileSync(marker, '')
      const how = { attach: attachment, takeover: false, ownsAttachment: true }
      await mounter.mount({
        volume: name,
        id,
        dir,
        mkfs: 'ext4',
        options: ['nosuid', 'nodev'],
        ...how,
      })
    }
  }

  async start(untilMs: number): Promise<void> {
    const refusal = whyForbidden(this.#init.spec)
    if (refusal !== null) throw new ShoalError('refused', refusal)
    this.#starts++
    await this.#address?.hold(untilMs)
    await this.#guard.start(untilMs)
  }

  async extend(untilMs: number): Promise<void> {
    this.#guard.extend(untilMs)
    await this.#address?.hold(untilMs)
    this.#address?.announce(this.#init.holdMs)
  }

  askToStop(): void {
    this.#guard.askToStop()
  }

  async kill(): Promise<void> {
    await this.#guard.kill()
    await this.#address?.drop()
  }

  /** The record may name any directory, so this unmounts only what `setUp` has mounted. */
  async tearDown(isDeviceGone: boolean): Promise<void> {
    const own = this.#mounts.filter(one => existsSync(one.marker))
    // If one mount stays in use, all devices are detached by force, which discards their dirty pages.
    // A file system that has stopped fails the sync, and must still be unmounted.
    for (const { dir } of isDeviceGone ? [] : own)
      if (await mountAt(dir)) await run('sync', ['--file-system', dir]).catch(() => undefined)
    for (const { dir, marker } of own) {
      const isMounted = await mountAt(dir)
      if (isMounted && isDeviceGone) await run('umount', ['--lazy', dir])
      else if (isMounted) await retry('busy', () => unmount(dir))
      rmSync(marker)
    }
  }
}
