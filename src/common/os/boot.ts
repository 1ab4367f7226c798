// Identifies the boot of this machine, for whatever must end with it.
import { readFileSync } from 'node:fs'

/** Returns the ID of the kernel's current boot as 32 hex digits (random(4)). */
export function currentBoot(): string {
  return readFileSync('/proc/sys/kernel/random/boot_id', 'utf8').replace(/[^0-9a-f]/g, '')
}
