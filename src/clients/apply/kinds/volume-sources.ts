// The keys with which a `[[volume]]` of a cluster file starts as a clone or as an imported image. A volume
// cannot get another origin, so an entry that names one is refused.

import type { Api } from '../../../api/client.ts'
import type { Reply } from '../../../api/contract.ts'
import { sleep, systemClock } from '../../../common/clock.ts'
import { refuseSmaller } from '../../../common/clone-size.ts'
import { ShoalError } from '../../../common/errors.ts'
import { checksumLabel, imageOrigin, type Labels, originLabel } from '../../../common/labels.ts'
import { parseSnapshotTime } from '../../../common/past-time.ts'
import { urlOrigin } from '../../../common/url-origin.ts'
import * as is from '../fields.ts'
import type { Context, Values } from '../kind.ts'

const pollMs = 500

/** The keys. Those after `import` mean what the flags of `shoal volume import` do. */
export const sourceFields = {
  from: is.writeOnly(is.text),
  at: is.writeOnly(is.text),
  import: is.writeOnly(is.text),
  checksum: is.writeOnly(is.text),
  format: is.writeOnly(is.text),
  snapshot: is.writeOnly(is.name('snapshot')),
}

type Source = Values<typeof sourceFields> & {
  name: string
  size?: number
  block_size?: number
  keep?: number | null
}

/** The snapshots that the entries before the present one will create, for each plan. */
const plannedSnapshots = new WeakMap<Context, Set<string>>()

/**
 * Checks the origin of a new volume, and describes it.
 * @throws ShoalError `usage`; `refused` for a clone that is too small; `not_found` if no snapshot of
 *   that name exists when the clone is made.
 */
export async function checkSource(wanted: Source, context: Context): Promise<string | undefined> {
  const { name, from, at, import: url, checksum, format, snapshot } = wanted
  const planned = plannedSnapshots.get(context) ?? new Set()
  plannedSnapshots.set(context, planned)
  if (url === undefined && (checksum ?? format ?? snapshot) !== undefined)
    throw is.expected('"import" with "checksum", "format" and "snapshot"')
  if (from === undefined && (at ?? wanted.keep ?? undefined) !== undefined)
    throw is.expected('"from" with "at" and "keep"')
  if (url !== undefined) {
    if (from !== undefined) throw is.expected('only one of "from" and "import"')
    if (!/^https?:\/\//.test(url) || !URL.canParse(url)) throw is.expected('a URL in "import"')
    planned.add(`${name}@${snapshot}`)
    const { origin, pathname } = new URL(url)
    return `${name} is imported from ${origin}${pathname}`
  }
  if (from === undefined) return undefined
  if (from.includes('@') === (at !== undefined))
    throw is.expected('VOLUME@SNAPSHOT in "from", or a volume together with "at"')
  if (wanted.block_size !== undefined) throw is.expected('no "block_size" for a clone')
  if (at !== undefined) {
    parseSnapshotTime(at, systemClock.nowMs())
    return `${name} is a clone of a snapshot of ${from}`
  }
  const input = { params: { name: from }, query: { usage: false } }
  if (!planned.has(from)) {
    const { size } = await context.api.call('snapshot.show', input).catch(thrown => {
      if (thrown.code !== 'not_found') throw thrown
      throw new ShoalError('not_found', `snapshot ${from} does not exist`, {
        next: 'take it; or import its volume in an earlier entry, with the key "snapshot"',
      })
    })
    refuseSmaller(from, wanted.size ?? size, size)
  }
  return `${name} is a clone of ${from}`
}

/** Returns the label that records the origin of a new volume, if it has one. */
export function originLabels({ from, import: url }: Source): Labels {
  if (from !== undefined) return { [originLabel]: from }
  return url === undefined ? {} : { [originLabel]: urlOrigin(url) }
}

/**
 * Checks that an existing volume has the origin that its entry names. A checksum identifies an image
 * wherever it is now.
 * @throws ShoalError `refused`.
 */
export function refuseOtherOrigin(wanted: Source, volume: Reply<'volume.list'>[number]): void {
  const named = originLabels(wanted)[originLabel]
  if (named === undefined) return
  const checksum = wanted.checksum?.replace(/^sha\d+:/i, '').toLowerCase()
  const verified = volume.labels[checksumLabel]
  const recorded = volume.labels[originLabel] ?? volume.parent?.snapshot
  const key = wanted.from ? 'from' : 'import'
  let actual: string | undefined
  if (verified !== undefined && (checksum ?? wanted.from) !== undefined) {
    if (checksum !== verified) actual = `was imported from an image with the checksum ${verified}`
  } else if (recorded !== undefined && recorded !== imageOrigin) {
    const parent = volume.parent?.snapshot
    const isOfSource =
      parent !== undefined && [parent, parent.split('@')[0]].some(one => one === wanted.from)
    if (recorded !== named && !isOfSource)
      actual = recorded.startsWith('url:')
        ? 'was imported from another URL'
        : `is a clone of ${recorded}`
  } else {
    throw new ShoalError('refused', 'the volume exists, and has no record of its origin', {
      why: 'it may be empty, or hold other data than the file names',
      next: `remove "${key}", or use another name; if it has that origin, record that: shoal volume label ${volume.name} ${originLabel}=${named}`,
    })
  }
  if (actual === undefined) return
  throw new ShoalError('refused', `its origin cannot change: the volume ${actual}`, {
    next: `correct the file or remove "${key}"; for the new data, use another name`,
  })
}

/** Waits until a task has succeeded. @throws ShoalError with its error, or `conflict` if it was cancelled. */
export async function awaitTask(api: Api, id: string, signal?: AbortSignal): Promise<void> {
  for (;;) {
    signal?.throwIfAborted()
    const { state, error, message, ended_at } = await api.call('task.show', { params: { id } })
    if (state === 'done') return
    if (ended_at !== undefined)
      throw new ShoalError(error?.code ?? 'conflict', message!, {
        why: error?.why,
        next: error?.hint,
      })
    await sleep(pollMs, signal)
  }
}
