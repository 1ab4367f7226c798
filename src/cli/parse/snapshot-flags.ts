// The flags with which commands choose a snapshot by its time, and set a lifetime.
import { Flags } from '@oclif/core'
import { systemClock } from '../../common/clock.ts'
import { parsePositiveDuration } from '../../common/duration.ts'
import { parseSnapshotTime } from '../../common/past-time.ts'

/** The flag `--at`, which chooses a snapshot. */
export const atFlag = Flags.string({
  description:
    'use the newest snapshot up to this time, such as "2030-01-31 14:00", yesterday, 6h or now',
  helpValue: 'TIME',
})

/** Parses `--at` into ms since the Unix epoch. @throws ShoalError `usage`. */
export function parseAt(text: string | undefined): number | undefined {
  return text === undefined ? undefined : parseSnapshotTime(text, systemClock.nowMs())
}

/** Parses a `--keep` that accepts `none` into ms. @throws ShoalError `usage`. */
export function parseKeep(text: string | undefined): number | null | undefined {
  if (text === undefined) return undefined
  return text === 'none' ? null : parsePositiveDuration(text)
}
