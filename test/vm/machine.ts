// A guest that runs systemd as its init process and keeps its disks from one boot to the next. Its
// scripts use scripts/systemd-lib.sh.
import { execFileSync } from 'node:child_process'
import { mkdtempSync, readdirSync, rmSync, truncateSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { preparePackages, runInGuest } from './guest.ts'

const mib = 2 ** 20

/** Owns the images of a machine with a root disk and two empty NVMe disks. */
export class Machine {
  /** The guest finds this directory as $SHOAL_VM_FILES. */
  readonly dir = mkdtempSync(join(tmpdir(), 'shoal-machine-'))

  /**
   * Creates the disks, and downloads udev and further Debian `packages`. These are unpacked only in
   * the guest, so that they never run on the host.
   */
  prepare(packages: string[] = []): void {
    preparePackages('curl', 'systemd')
    const run = (program: string, ...args: string[]) =>
      execFileSync(program, args, { cwd: this.dir, stdio: 'pipe' })
    run('apt-get', 'download', '-o', 'APT::Sandbox::User=root', 'udev', ...packages)
    for (const name of readdirSync(this.dir)) run('dpkg', '-x', name, 'packages')
    run('tar', '-C', 'packages', '--exclude=./usr/share', '-cf', 'packages.tar', '.')
    for (const [name, sizeMib] of Object.entries({ root: 2048, nvme0: 512, nvme1: 512 })) {
      writeFileSync(this.#image(name), '')
      truncateSync(this.#image(name), sizeMib * mib)
    }
    run('mkfs.ext4', '-q', '-E', 'lazy_itable_init=0', this.#image('root'))
  }

  /** Boots, calls the shell function `trial` of the script, and shuts down. Throws if any step fails. */
  boot(script: string, trial: string, env: Record<string, string> = {}): void {
    const devices = ['nvme0', 'nvme1'].flatMap(name => [
      `-drive if=none,id=${name},format=raw,cache=unsafe,file=${this.#image(name)}`,
      `-device nvme,drive=${name},serial=${name}`,
    ])
    const sizes = { limitSeconds: 2_400, memoryMib: 3072, cpus: 1 }
    // With a paced clock, systemd's default timeouts suffice on a host of any speed.
    const options = {
      ...sizes,
      isPaced: true,
      devices,
      keptImage: this.#image('root'),
      isVerbose: true,
    }
    runInGuest(script, { ...env, SHOAL_VM_FILES: this.dir }, { ...options, args: [trial] })
  }

  remove(): void {
    rmSync(this.dir, { recursive: true })
  }

  #image(name: string): string {
    return join(this.dir, `${name}.img`)
  }
}
