// The section `[[volume]]` of a cluster file.

import type { ApiClient } from '../../../api/client.ts'
import { checkCompressible } from '../../../common/compressible.ts'
import { defaults } from '../../../common/defaults.ts'
import { ShoalError } from '../../../common/errors.ts'
import { checkLabels, type Labels } from '../../../common/labels.ts'
import { describeOversize } from '../../../common/pool-size.ts'
import { formatSize } from '../../../common/units.ts'
import * as is from '../fields.ts'
import { type Context, defineKind, required, type Values } from '../kind.ts'
import { isWeaker, limitFields, snapshotSpace, snapshotSpaceRisk } from './policies.ts'

const labelTable = is.table(is.text)

const fields = {
  name: is.name('volume'),
  size: is.size,
  policy: is.text,
  block_size: is.choice(512, 4096),
  shared: is.flag,
  encrypt: is.flag,
  thick: is.flag,
  compress: is.flag,
  cache: is.flag,
  protect: is.flag,
  ...limitFields,
  snapshot_space_max: snapshotSpace,
  weight: is.count(1000),
  labels: { ...labelTable, parse: (raw: unknown) => checkLabels(labelTable.parse(raw, {})) },
}

type Volume = Values<typeof fields>

/** The IDs of the volumes that were read, so that a step never acts on a successor of the same name. */
const ids = new WeakMap<Volume, number>()
/** The recycle bin, which is read once for each plan. */
const recycled = new WeakMap<Context, Promise<{ former_name: string }[]>>()
const goneStates = ['deleted', 'deleting', 'retained']

/** The kind. */
export const volumes = defineKind({
  section: 'volume',
  fields,
  id: ['name'],
  fixed: { block_size: 'correct the file, or copy the data to a new volume' },
  read: async api => {
    const all = await api.call('volume.list', { query: { usage: false } })
    return all
      .filter(one => !goneStates.includes(one.state))
      .map(one => {
        const { name, size, shared, thick, weight, labels, conversion } = one
        const volume = {
          ...{ name, size, shared, thick, weight, labels },
          policy: conversion?.to ?? one.policy,
          block_size: one.block_size as 512 | 4096,
          // A conversion within one policy is an encryption.
          encrypt: one.encrypted || (conversion !== null && conversion.from === conversion.to),
          compress: one.compressed,
          cache: one.cached,
          protect: one.protected,
          ...(one.own_limits ?? one.limits),
          snapshot_space_max: one.own_snapshot_space_max,
        }
        ids.set(volume, one.id)
        return volume
      })
  },
  // The first volume creates the default policy.
  references: ({ policy }) => (policy === defaults.policyName ? [] : [['policy', policy]]),
  adjust: ({ size, labels }, current) => ({
    size: size && Math.max(size, current.size!),
    labels: labels && { ...driverLabels(current.labels!), ...labels },
  }),
  create: async (wanted, context) => {
    const { api } = context
    checkCompressible(wanted)
    const {
      name,
      size,
      policy = null,
      block_size,
      shared,
      encrypt,
      thick,
      labels,
      ...rest
    } = wanted
    const body = {
      ...{ name, policy, shared, encrypt, thick, labels },
      size: required(size, 'size'),
      block_size: block_size ?? defaults.blockSize,
    }
    return {
      note: await recycledNote(context, name),
      run: async () => update(api, await api.call('volume.create', { body }), rest),
    }
  },
  change: async (current, changes, context) => {
    if (changes.compress) checkCompressible({ ...current, ...changes })
    if (changes.encrypt === false) {
      throw new ShoalError('refused', 'a volume cannot be decrypted', {
        next: 'correct the file, or copy the data to a new volume',
      })
    }
    const { name, labels, cache } = current
    const volume = { name, id: ids.get(current)!, labels: labels!, cached: cache! }
    return {
      risk: (await risksOf(current, changes, context)).join('; ') || undefined,
      run: () => update(context.api, volume, changes),
    }
  },
  remove: (current, { api }) => ({
    risk: `delete volume ${current.name} with its snapshots`,
    run: () =>
      api.call('volume.delete', { params: { name: current.name }, ifId: ids.get(current) }),
  }),
})

async function risksOf(current: Volume, changes: Volume, context: Context): Promise<string[]> {
  const { name, policy: oldPolicy } = current as Required<Volume>
  const { policy, size } = changes
  const risks = snapshotSpaceRisk(name, changes.snapshot_space_max)
  const policyOf = (one: string) => context.require('policy', one)
  if (policy !== undefined && isWeaker(policyOf(oldPolicy), policyOf(policy)))
    risks.push(`move ${name} to policy ${policy}, which survives fewer failures`)
  if (size === undefined) return risks
  // The volume grows before it moves.
  const { capacity } = await context.api.call('policy.show', { params: { name: oldPolicy } })
  const excess = describeOversize(size, capacity)
  return excess ? [...risks, `grow ${name} to ${formatSize(size)}, which is ${excess}`] : risks
}

/** A file that was pruned by mistake, and is applied again, would otherwise seem to bring the data back. */
async function recycledNote(context: Context, name: string): Promise<string | undefined> {
  if (!recycled.has(context)) {
    // A token with a prefix may not list the recycle bin.
    recycled.set(
      context,
      context.api.call('volume.list_deleted').catch(() => []),
    )
  }
  if (!(await recycled.get(context)!).some(one => one.former_name === name)) return undefined
  return `the new ${name} is empty; the data of an earlier ${name} is in the recycle bin: shoal volume list --deleted`
}

/** Drivers find their volumes by labels such as `docker.name`, so those are never removed. */
function driverLabels(labels: Labels): Labels {
  return Object.fromEntries(Object.entries(labels).filter(([key]) => key.includes('.')))
}

async function update(
  api: ApiClient,
  volume: { name: string; id: number; labels: Labels; cached: boolean },
  changes: Volume,
): Promise<void> {
  const { size, policy, shared, thick, compress, protect, weight, iops_max, bandwidth_max } =
    changes
  const byName = { params: { name: volume.name } }
  // A token with a prefix may not use the other routes, and so they do not take an ID.
  const byId = { ...byName, ifId: volume.id }
  if (changes.labels) {
    const removed = Object.fromEntries(Object.keys(volume.labels).map(key => [key, null]))
    await api.call('volume.label', { ...byId, body: { labels: { ...removed, ...changes.labels } } })
  }
  if (protect !== undefined)
    await api.call('volume.protect', { ...byId, body: { protected: protect } })
  if (shared !== undefined) await api.call('volume.set', { ...byId, body: { shared } })
  if (thick !== undefined) await api.call('volume.set_thick', { ...byId, body: { thick } })
  if (size !== undefined) await api.call('volume.resize', { ...byId, body: { size } })
  if (compress !== undefined)
    await api.call('volume.set_compression', { ...byName, body: { compressed: compress } })
  // A cluster below level 2 has no caches, and rejects even the default.
  if (changes.cache !== undefined && changes.cache !== volume.cached)
    await api.call('volume.set_cache', { ...byName, body: { cached: changes.cache } })
  if (iops_max !== undefined || bandwidth_max !== undefined)
    await api.call('volume.limit', { ...byName, body: { iops_max, bandwidth_max } })
  const { snapshot_space_max } = changes
  if (snapshot_space_max !== undefined)
    await api.call('volume.limit_space', { ...byName, body: { snapshot_space_max } })
  if (weight !== undefined) await api.call('volume.set_weight', { ...byName, body: { weight } })
  if (policy !== undefined)
    await api.call('volume.set_policy', { ...byId, body: { policy, dry_run: false } })
  if (changes.encrypt)
    await api.call('volume.encrypt', { ...byId, body: { rekey: false, dry_run: false } })
}
