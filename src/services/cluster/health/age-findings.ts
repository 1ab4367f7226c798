// Reports what has aged without a failure: scrubs that are overdue, and tokens that are about to expire.
// `clusterStatus` collects the findings. All times are cluster times.
import { formatDuration } from '../../../common/duration.ts'
import { parseSignInTokenName } from '../../../common/sign-in.ts'
import { downDisks } from '../../../data/presence.ts'
import type { ApiTokenRecord, ClusterState } from '../../../data/state.ts'
import {
  diskScrubs,
  scrubIntervalMs,
  scrubSettingsOf,
} from '../../../state/documents/scrub-records.ts'
import { lastUseMs } from '../../../state/documents/token-uses.ts'
import { isScrubPaused } from '../tasks/scrub-tasks.ts'
import type { Finding } from './status.ts'

const dayMs = 86_400_000
const warningMs = 14 * dayMs
/** A token counts as in use for this long. One with a shorter life is meant to expire. */
const weekMs = 7 * dayMs

/** Returns the findings about scrubs and tokens at `nowMs`. */
export function ageFindings(state: ClusterState, nowMs: number): Finding[] {
  const tokens = state.api_tokens.flatMap(token => tokenFindings(state, token, nowMs))
  return [...overdueScrubFindings(state, nowMs), ...tokens]
}

/** A scrub starts one interval after the last, takes up to half of one, and may wait a day for its window. */
function overdueScrubFindings(state: ClusterState, nowMs: number): Finding[] {
  const [settings, records, away] = [
    scrubSettingsOf(state),
    diskScrubs.all(state),
    downDisks(state),
  ]
  return state.disks.flatMap((disk): Finding[] => {
    const { id, path } = disk
    const record = records.get(`${id}`)
    if (!record || disk.state !== 'in' || away.has(id) || isScrubPaused(state, id)) return []
    const countedFromMs = Math.max(record.since_ms, settings.changed_ms ?? 0)
    if (nowMs - countedFromMs <= 2 * scrubIntervalMs(settings, disk) + dayMs) return []
    const age = `${record.is_scrubbed ? '' : 'at least '}${formatDuration(nowMs - record.since_ms)}`
    return [
      {
        health: 'warn',
        code: 'scrub_overdue',
        message: `disk ${id} (${path}) has not been scrubbed completely for ${age}`,
        next: `on its peer: shoal disk scrub ${id}; if scrubs take too long: shoal cluster set --scrub-interval DURATION`,
      },
    ]
  })
}

function tokenFindings(state: ClusterState, token: ApiTokenRecord, nowMs: number): Finding[] {
  const { name, created_ms, expires_ms } = token
  if (parseSignInTokenName(name)) return []
  const lifetimeMs = expires_ms - created_ms
  if (expires_ms - nowMs > Math.min(warningMs, lifetimeMs / 2)) return []
  const usedMs = lastUseMs(state, token)
  if (usedMs === null || nowMs - usedMs > Math.min(weekMs, lifetimeMs)) return []
  const time = new Date(expires_ms).toISOString()
  return [
    {
      health: lifetimeMs < weekMs ? 'ok' : 'warn',
      code: 'token_expiring',
      message: `token ${name} has been in use, and ${expires_ms > nowMs ? 'expires' : 'expired'} at ${time}`,
      next: `shoal token renew ${name}; or, if it is no longer needed: shoal token revoke ${name}`,
    },
  ]
}
