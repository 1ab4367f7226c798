// The sections of a cluster file that exist once: `[cluster]` has the settings of `shoal cluster set`,
// `[rebalance]` those of `shoal task set`, and `[tie_breaker]` those of `shoal cluster tie-breaker`.
import { formatDailyWindow, parseDailyWindow } from '../../../common/daily-window.ts'
import { formatInterval } from '../../../common/duration.ts'
import { ShoalError } from '../../../common/errors.ts'
import { parseMoveRate } from '../../../common/move-rate.ts'
import { formatExactSize, parseSize } from '../../../common/units.ts'
import { bucketKeys, bucketRequest, bucketSecrets } from '../bucket-keys.ts'
import * as is from '../fields.ts'
import { defineKind } from '../kind.ts'

const dailyWindow = is.textual(text => formatDailyWindow(parseDailyWindow(text)), String)

const fields = {
  rebuild_after: is.duration,
  replace_voter_after: is.duration,
  volume_retention: is.durationOrZero,
  longest_lock: is.durationOrZero,
  scrub_interval: is.orNone(is.duration, 'auto'),
  scrub_window: is.orNone(dailyWindow),
  preferred_zone: is.orNone(is.text),
  networks: is.set(is.text),
  fallback_networks: is.set(is.text),
}

function refuseOtherCluster(): never {
  throw new ShoalError('usage', 'a file can neither create nor delete the cluster')
}

/** How `shoal apply` reads, creates, changes and removes the section `[cluster]` of a cluster file. */
export const cluster = defineKind({
  section: 'cluster',
  fields,
  id: [] as never[],
  read: async api => {
    const shown = await api.call('cluster.show')
    return [
      {
        rebuild_after: shown.rebuild_after_ms,
        replace_voter_after: shown.replace_voter_after_ms,
        volume_retention: shown.volume_retention_ms,
        longest_lock: shown.longest_lock_ms,
        scrub_interval: shown.scrub_interval_ms,
        scrub_window: shown.scrub_window,
        preferred_zone: shown.preferred_zone,
        networks: shown.networks.replication.toSorted(),
        fallback_networks: shown.networks.fallback.toSorted(),
      },
    ]
  },
  create: refuseOtherCluster,
  change: (current, changes, { api }) => {
    const { volume_retention: retention = null } = changes
    const { networks: replication = null, fallback_networks: fallback = null } = changes
    const body = {
      rebuild_after_ms: changes.rebuild_after ?? null,
      replace_voter_after_ms: changes.replace_voter_after ?? null,
      volume_retention_ms: retention,
      longest_lock_ms: changes.longest_lock ?? null,
      scrub_interval_ms: changes.scrub_interval,
      scrub_window: changes.scrub_window,
      preferred_zone: changes.preferred_zone,
      networks: replication || fallback ? { replication, fallback } : undefined,
    }
    const isShorter = retention !== null && retention < current.volume_retention!
    return {
      risk: isShorter
        ? `purge deleted volumes sooner than after ${formatInterval(current.volume_retention!)}`
        : undefined,
      run: () => api.call('cluster.set', { body }),
    }
  },
  remove: refuseOtherCluster,
})

const copies = is.count(65_536)
const formatRate = (bytes: number) => (bytes === 0 ? 'none' : formatExactSize(bytes))
// The API accepts lower rates than the commands do, and a dump must parse. So only a change is checked.
const rate = is.textual(
  text => (text === 'none' ? 0 : parseSize(text) || parseMoveRate(text)),
  formatRate,
)
const rebalanceTask = { id: 'rebalance' }

/**
 * How `shoal apply` reads, creates, changes and removes the section `[rebalance]` of a cluster
 * file.
 */
export const rebalance = defineKind({
  section: 'rebalance',
  fields: { per_disk: copies, per_peer: copies, total: copies, disk_rate: rate, peer_rate: rate },
  id: [] as never[],
  read: async api => {
    const { paused: _, ...limits } = await api.call('task.limits', { params: rebalanceTask })
    return [limits]
  },
  create: refuseOtherCluster,
  change: (_, changes, { api }) => {
    for (const bytes of [changes.disk_rate, changes.peer_rate])
      parseMoveRate(formatRate(bytes ?? 0))
    const body = { per_disk: null, per_peer: null, total: null, ...changes }
    return { run: () => api.call('task.set', { params: rebalanceTask, body }) }
  },
  remove: refuseOtherCluster,
})

/**
 * How `shoal apply` reads, creates, changes and removes the section `[tie_breaker]` of a cluster
 * file.
 */
export const tieBreaker = defineKind({
  section: 'tie_breaker',
  fields: { ...bucketKeys, region: is.writeOnly(is.text) },
  // No reply shows these either.
  secrets: [...bucketSecrets, 'region', 'peer_credentials', 'virtual_hosted'],
  id: [] as never[],
  read: async api => {
    const { url, endpoint } = await api.call('tie_breaker.show')
    return [{ url, endpoint: endpoint ?? undefined }]
  },
  // Only a bucket has an endpoint.
  adjust: (wanted, current) => {
    const { url, endpoint } = { ...current, ...wanted }
    return { url, endpoint: url!.startsWith('s3:') ? endpoint : undefined }
  },
  create: refuseOtherCluster,
  change: (current, _, context, wanted) => {
    const body = bucketRequest(wanted, context)
    const isAutomatic = (url = 'none') => !['none', 'operator'].includes(url)
    const isWeaker = body.url === 'none' || (isAutomatic(current.url) && !isAutomatic(body.url))
    return {
      risk: isWeaker ? 'let the loss of one of two peers stop the cluster' : undefined,
      run: () => context.api.call('tie_breaker.set', { body }),
    }
  },
  remove: refuseOtherCluster,
})
