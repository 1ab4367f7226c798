// The section `[[volume]]` of a cluster file.

import type { Api } from '../../../api/client.ts'
import type { Reply } from '../../../api/contract.ts'
import { systemClock } from '../../../common/clock.ts'
import { checkCompressible } from '../../../common/compressible.ts'
import { defaults } from '../../../common/defaults.ts'
import { formatInterval } from '../../../common/duration.ts'
import { ShoalError } from '../../../common/errors.ts'
import {
  checkLabels,
  checksumLabel,
  driverLabelOf,
  type Labels,
  originLabel,
} from '../../../common/labels.ts'
import { parseSnapshotTime } from '../../../common/past-time.ts'
import { describeOversize } from '../../../common/pool-size.ts'
import type { PlannedVolume } from '../../../common/project-limits.ts'
import { pickSettings } from '../../../common/settings/table.ts'
import { volumeSettings } from '../../../common/settings/volume.ts'
import { isUnfinishedImport } from '../../../common/unfinished-imports.ts'
import { formatSize } from '../../../common/units.ts'
import { foreignLabels, labelChanges, visibleLabels, withAppliedLists } from '../applied-labels.ts'
import * as is from '../fields.ts'
import { type Context, defineKind, type PlacementStep, required, type Values } from '../kind.ts'
import { settingFields, settingRisks } from '../setting-fields.ts'
import { isWeaker } from './policies.ts'
import { checkBackups } from './volume-backups.ts'
import {
  awaitTask,
  checkSource,
  originLabels,
  refuseOtherOrigin,
  sourceFields,
} from './volume-sources.ts'

const labelTable = is.table(is.text)

const fields = {
  name: is.name('volume'),
  size: is.size,
  policy: is.text,
  block_size: is.choice(512, 4096),
  encrypt: is.flag,
  ...sourceFields,
  // A dump has no `from`, so its volumes are no clones.
  keep: is.local(is.orNone(is.duration)),
  ...settingFields(volumeSettings),
  labels: { ...labelTable, parse: (raw: unknown) => checkLabels(labelTable.parse(raw, {})) },
}

type Volume = Values<typeof fields>

/**
 * The ID and the complete labels of each volume that was read, which its entry does not show. Steps
 * pass the ID, so that they cannot affect a new volume that has taken the same name.
 */
const records = new WeakMap<
  Volume,
  { id: number; labels: Labels; isProvisional: boolean; view: Reply<'volume.list'>[number] }
>()
/**
 * The list of all volumes, which is read once for each plan to find the former names of renamed
 * volumes.
 */
const listed = new WeakMap<Context, Promise<Reply<'volume.list'>>>()
/** The recycle bin, which is read once for each plan. */
const recycled = new WeakMap<Context, Promise<{ former_name: string }[]>>()
const goneStates = ['deleted', 'deleting', 'retained']

/**
 * How `shoal apply` reads, creates, changes and removes the section `[[volume]]` of a cluster file.
 */
export const volumes = defineKind({
  section: 'volume',
  fields,
  id: ['name'],
  fixed: { block_size: 'correct the file, or copy the data to a new volume' },
  read: async api => {
    const all = await api.call('volume.list', { query: { usage: false } })
    const restored = await namesBeingRestored(api, all)
    return all
      .filter(one => !goneStates.includes(one.state))
      .map(one => {
        const { name, size, settings, conversion } = one
        // These describe the data, which a dump does not have.
        const { [originLabel]: _origin, [checksumLabel]: _checksum, ...labels } = one.labels
        const volume = {
          name,
          size,
          labels: visibleLabels(labels),
          policy: conversion?.to ?? one.policy,
          block_size: one.block_size as 512 | 4096,
          // A conversion within one policy is an encryption.
          encrypt: one.encrypted || (conversion !== null && conversion.from === conversion.to),
          keep: one.keep_ms ?? null,
          ...settings,
        }
        const isProvisional = isUnfinishedImport(one) || restored.has(name)
        records.set(volume, { id: one.id, labels, isProvisional, view: one })
        return volume
      })
  },
  // The first volume creates the default policy.
  references: ({ policy }) => (policy === defaults.policyName ? [] : [['policy', policy]]),
  adjust: ({ size, labels }, current) => ({
    size: size && Math.max(size, current.size!),
    labels: labels && { ...foreignLabels(records.get(current)!.labels), ...labels },
  }),
  hasHiddenChange: async (wanted, current) => {
    const { view, isProvisional } = records.get(current)!
    if (!isProvisional) refuseOtherOrigin(wanted, view)
    return false
  },
  create: async (wanted, context) => {
    const { api } = context
    checkCompressible(wanted)
    await refuseRenamed(context, wanted.name)
    const note = await checkSource(wanted, context)
    if (note === undefined) required(wanted.size, 'size')
    const isForecast = wanted.thick && wanted.size !== undefined
    const backups = note === undefined ? await checkBackups(context, wanted.name) : {}
    return {
      note: note ?? backups.note,
      risk: (await recycledRisk(context, wanted.name)) ?? backups.risk,
      placement: isForecast ? placementOf(wanted.name, wanted) : undefined,
      volume: { ...additionOf(wanted, wanted.size ?? 0), volumes: 1 },
      run: signal => create(api, wanted, signal),
    }
  },
  change: async (current, changes, context) => {
    if (changes.compress) checkCompressible({ ...current, ...changes })
    if (changes.encrypt === false) {
      throw new ShoalError('refused', 'a volume cannot be decrypted', {
        next: 'correct the file, or copy the data to a new volume',
      })
    }
    const volume = { name: current.name, ...records.get(current)! }
    if (changes.policy !== undefined) await refuseUnmovable(context, volume.name, changes.policy)
    const growth = changes.size === undefined ? 0 : changes.size - current.size!
    const changesSpace =
      changes.policy !== undefined ||
      changes.thick !== undefined ||
      (current.thick && changes.size !== undefined)
    return {
      risk: (await risksOf(current, changes, context)).join('; ') || undefined,
      placement: changesSpace ? placementOf(current.name, changes) : undefined,
      volume: additionOf({ name: current.name, thick: current.thick, ...changes }, growth),
      run: () => update(context.api, volume, changes),
    }
  },
  isProvisional: current => records.get(current)!.isProvisional,
  whySpared: current => {
    if (records.get(current)!.isProvisional) return 'it is incomplete'
    const label = driverLabelOf(current.labels ?? {})
    return label && `the label ${label} marks a driver's volume`
  },
  remove: (current, { api }) => ({
    risk: `delete volume ${current.name} with its snapshots`,
    id: records.get(current)!.id,
    run: () =>
      api.call('volume.delete', { params: { name: current.name }, ifId: records.get(current)!.id }),
  }),
})

/**
 * Refuses to move a volume whose snapshots or parent forbid it. Earlier steps of the file can remove the
 * other obstacles, such as a policy that does not exist yet.
 */
async function refuseUnmovable({ api }: Context, name: string, policy: string): Promise<void> {
  const request = { params: { name }, body: { policy, dry_run: true } }
  await api.call('volume.set_policy', request).catch(thrown => {
    if (!(thrown instanceof ShoalError) || thrown.code !== 'conflict') return
    throw new ShoalError('conflict', thrown.message, {
      why: thrown.why,
      next: `correct the file; or, to see the ways to move it: shoal volume set ${name} --policy ${policy} --dry-run`,
    })
  })
}

/** Returns what a volume that grows by `size` takes of its project's limits, without counting itself. */
function additionOf(
  { name, thick, policy }: Volume & { name: string },
  size: number,
): PlannedVolume {
  return { name, volumes: 0, size, reserved: thick ? size : 0, policy }
}

function placementOf(name: string, volume: Volume): PlacementStep {
  const { policy = null, size = null, thick = null } = volume
  return { type: 'volume', name, policy, size, thick }
}

async function risksOf(current: Volume, changes: Volume, context: Context): Promise<string[]> {
  const { name, policy: oldPolicy } = current as Required<Volume>
  const { policy, size } = changes
  const risks = settingRisks(volumeSettings, name, changes)
  if (changes.keep && changes.keep < (current.keep ?? Infinity))
    risks.push(`purge ${name} after ${formatInterval(changes.keep)}`)
  const policyOf = (one: string) => context.require('policy', one)
  if (policy !== undefined && isWeaker(policyOf(oldPolicy), policyOf(policy)))
    risks.push(`move ${name} to policy ${policy}, which survives fewer failures`)
  if (size === undefined) return risks
  // The volume grows before it moves.
  const { capacity } = await context.api.call('policy.show', { params: { name: oldPolicy } })
  const excess = describeOversize(size, capacity)
  return excess ? [...risks, `grow ${name} to ${formatSize(size)}, which is ${excess}`] : risks
}

/**
 * Returns a risk if the recycle bin has a volume of this name. Without a confirmation, applying a file
 * again after a mistaken pruning would seem to bring the data back.
 */
async function recycledRisk(context: Context, name: string): Promise<string | undefined> {
  if (!recycled.has(context)) {
    // A token with a prefix may not list the recycle bin.
    const deleted = context.api.call('volume.list_deleted').catch(thrown => {
      if (thrown instanceof ShoalError && thrown.code === 'denied') return []
      throw thrown
    })
    recycled.set(context, deleted)
  }
  if (!(await recycled.get(context)!).some(one => one.former_name === name)) return undefined
  return `create ${name} empty, although the data of an earlier ${name} is in the recycle bin (shoal volume list --deleted)`
}

/** Returns the names of the new volumes that a restore or a test restore is filling. */
async function namesBeingRestored(api: Api, all: Reply<'volume.list'>): Promise<Set<string>> {
  if (all.every(one => one.state === 'ok')) return new Set()
  // A token with a prefix may list restores only within a project.
  const { restores } = await api.call('backup.status').catch(thrown => {
    if (thrown instanceof ShoalError && thrown.code === 'denied') return { restores: [] }
    throw thrown
  })
  const running = restores.filter(one => one.into === 'new_volume' && one.state !== 'incomplete')
  return new Set(running.map(one => one.volume))
}

/**
 * Refuses to create a volume under the former name of a renamed one, unless the file also lists the
 * new name. Such a file is up to date, and does ask for a second volume.
 */
async function refuseRenamed(context: Context, name: string): Promise<void> {
  if (!listed.has(context))
    listed.set(context, context.api.call('volume.list', { query: { usage: false } }))
  const renamed = (await listed.get(context)!).find(
    one =>
      one.former_names.includes(name) &&
      !goneStates.includes(one.state) &&
      !context.isListed('volume', one.name),
  )
  if (!renamed) return
  throw new ShoalError('conflict', `it has been renamed to ${renamed.name}`, {
    why: `a new ${name} would be empty`,
    next: `correct the name in the file; or, for a second volume, add an entry for ${renamed.name}`,
  })
}

async function create(api: Api, wanted: Volume & { name: string }, signal?: AbortSignal) {
  const { name, size, policy = null, block_size = defaults.blockSize, encrypt, from } = wanted
  const settings = pickSettings(volumeSettings, wanted)
  const labels = wanted.labels && withAppliedLists({}, wanted.labels)
  const common = { policy, encrypt, labels, ...settings }
  if (from !== undefined)
    return api.call(wanted.at === undefined ? 'volume.clone' : 'volume.clone_current', {
      params: { name: from },
      body: {
        names: [name],
        size,
        ...common,
        labels: { ...labels, ...originLabels(wanted) },
        at_ms:
          wanted.at === undefined ? undefined : parseSnapshotTime(wanted.at, systemClock.nowMs()),
        keep_ms: wanted.keep ?? undefined,
      },
    })
  if (wanted.import === undefined)
    return api.call('volume.create', { body: { name, size: size!, block_size, ...common } })
  const { import: url, checksum, snapshot } = wanted
  const image = { url, checksum, snapshot, format: wanted.format as never }
  const body = { volume: name, policy, block_size, encrypt, ...image }
  await awaitTask(api, (await api.call('import.download', { body })).task, signal)
  const query = { usage: false, current: true }
  const imported = await api.call('volume.show', { params: { name }, query })
  const grown = size !== undefined && size > imported.size ? size : undefined
  const all = { ...imported.labels, ...wanted.labels }
  return update(api, imported, { ...settings, labels: all, size: grown })
}

async function update(
  api: Api,
  volume: { name: string; id: number; labels: Labels },
  changes: Volume,
): Promise<void> {
  const { size, policy } = changes
  const byId = { params: { name: volume.name }, ifId: volume.id }
  const labels = changes.labels && withAppliedLists(volume.labels, changes.labels)
  const body = {
    ...pickSettings(volumeSettings, changes),
    ...(changes.keep !== undefined && { keep_ms: changes.keep }),
    ...(labels && { labels: labelChanges(volume.labels, labels) }),
  }
  if (Object.keys(body).length > 0) await api.call('volume.set', { ...byId, body })
  if (size !== undefined) await api.call('volume.resize', { ...byId, body: { size } })
  if (policy !== undefined)
    await api.call('volume.set_policy', { ...byId, body: { policy, dry_run: false } })
  if (changes.encrypt)
    await api.call('volume.encrypt', { ...byId, body: { rekey: false, dry_run: false } })
}
