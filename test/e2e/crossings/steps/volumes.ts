// The steps for volumes, snapshots and clones.
import { blockBytes } from '../../../helpers/clients/nbd-socket.ts'
import { type ClockedSite, policies } from '../clocked-site.ts'
import { anyRange, withVolume, write } from '../io.ts'
import {
  hasService,
  isLocked,
  isSecondary,
  isServed,
  isUsable,
  padded,
  type Volume,
} from '../model.ts'
import { expectRefusals } from '../refusals.ts'
import { Requests, send } from '../requests.ts'
import { onAny, type Steps, type World } from '../world.ts'
import { rememberAddress, stopServing } from './exports.ts'

const snapshotsMax = 3
const extentBytes = 4 << 20
const lockMs = 86_400_000

/** Creates a volume, and writes to it. One in ten spans two extents. */
export async function createVolume(world: World, site: ClockedSite, name: string): Promise<Volume> {
  const size = (32 + world.dice.below(96)) * blockBytes + (world.oneIn(10) ? extentBytes : 0)
  const [policy, encrypt] = [world.dice.pick(policies), world.oneIn(3)]
  const body = { name, size, policy, encrypt, block_size: 512 } as const
  const { id } = await world.operator(site, name).call('volume.create', { body })
  const volume = world.model.add({
    site,
    id,
    name,
    content: Buffer.alloc(size),
    isEncrypted: encrypt,
  })
  world.note('created', volume, JSON.stringify(body))
  await write(world, volume)
  return volume
}

/** Grows a volume to `size` bytes. */
export async function grow(world: World, volume: Volume, size: number): Promise<void> {
  world.note('resize', volume, `to ${size}`)
  await send(world.operator(volume.site, volume.name), new Requests(volume).resize(size))
  volume.content = padded(volume.content, size)
}

/** Renames a volume, by force if it is exported. */
export async function rename(world: World, volume: Volume, name: string): Promise<void> {
  world.note('rename', volume, `to ${name}`)
  const api = world.operator(volume.site, volume.name, name)
  await send(api, new Requests(volume).rename(name, volume.export !== null))
  volume.name = name
  if (!volume.export || volume.export.kind === 'iscsi') return
  rememberAddress(world, volume)
  const { exports } = await api.call('volume.show', { params: { name }, query: { usage: false } })
  volume.export = { ...volume.export, uri: exports.find(one => one.kind === 'nbd')!.uri }
}

async function create(world: World) {
  const site = world.anyOf(world.sites.filter(one => world.model.room(one) > 0))
  return (
    site !== undefined && createVolume(world, site, world.dice.pick(world.model.freeNames(site)))
  )
}

async function discard(world: World, volume: Volume) {
  const [offset, bytes] = anyRange(world, volume, blockBytes)
  world.note('discard', volume, `${offset}+${bytes}`)
  await withVolume(world, volume, connection => connection.discard(offset, bytes))
  volume.content.fill(0, offset, offset + bytes)
}

async function snapshot(world: World, isLocked: boolean) {
  const volume = world.anyVolume(one => !isSecondary(one) && one.snapshots.size < snapshotsMax)
  if (!volume) return false
  const name = world.newName('s')
  world.note('snapshot', volume, `as ${name}`)
  const wanted = new Requests(volume).snapshot(name, isLocked ? lockMs : null)
  await send(world.operator(volume.site, volume.name), wanted)
  return volume.snapshots.set(name, { content: Buffer.from(volume.content), isLocked })
}

/** Returns a random snapshot of a volume that `isSuitable` accepts. */
function anySnapshot(world: World, isSuitable: (volume: Volume, isLocked: boolean) => boolean) {
  const all = world.model.volumes.flatMap(volume =>
    [...volume.snapshots].map(([name, snapshot]) => ({ volume, name, ...snapshot })),
  )
  return world.anyOf(all.filter(one => isSuitable(one.volume, one.isLocked)))
}

async function deleteSnapshot(world: World) {
  const found = anySnapshot(world, (_, isLocked) => !isLocked)
  if (!found) return false
  const { volume, name } = found
  world.note('delete', name, 'of', volume)
  await send(world.operator(volume.site, volume.name), new Requests(volume).deleteSnapshot(name))
  return volume.snapshots.delete(name)
}

async function rollBack(world: World) {
  const found = anySnapshot(world, volume => !isSecondary(volume))
  if (!found) return false
  const { volume, name, content } = found
  if (isServed(volume)) await stopServing(world, volume)
  world.note('roll', volume, `back to ${name}`)
  await send(world.operator(volume.site, volume.name), new Requests(volume).rollBack(name))
  volume.content = padded(content, volume.content.length)
  return true
}

/** Clones a snapshot, the last point of a secondary, or the current content of a volume. */
async function clone(world: World) {
  const source = world.anyVolume(one => world.model.room(one.site) > 0)
  if (!source) return false
  const { site, isEncrypted } = source
  const name = world.dice.pick(world.model.freeNames(site))
  const latest = isSecondary(source) ? source.mirror!.point : null
  const snapshot = world.dice.pick([latest, ...source.snapshots.keys()])
  world.note('clone', source, `at ${snapshot ?? 'present'} as ${name}`)
  const api = world.operator(site, source.name, name)
  const [created] = await (snapshot === null
    ? send(api, new Requests(source).cloneCurrent(name))
    : api.call('volume.clone', {
        params: { name: `${source.name}@${snapshot}` },
        body: { names: [name], policy: world.dice.pick(policies) },
      }))
  source.wasCloned = true
  const { content } = source.snapshots.get(snapshot ?? '') ?? source
  return world.model.add({ site, id: created!.id, name, content, isEncrypted })
}

/** The steps of this feature. */
export const volumeSteps: Steps = {
  create: [4, create],
  write: [8, onAny(isUsable, write)],
  discard: [2, onAny(isUsable, discard)],
  resize: [
    2,
    onAny(
      volume => !isSecondary(volume),
      (world, one) =>
        grow(world, one, one.content.length + (1 + world.dice.below(16)) * blockBytes),
    ),
  ],
  rename: [
    2,
    onAny(
      volume => !isLocked(volume) && !hasService(volume),
      (world, one) => rename(world, one, world.dice.pick(world.model.freeNames(one.site))),
    ),
  ],
  snapshot: [3, world => snapshot(world, false)],
  lockedSnapshot: [1, world => snapshot(world, true)],
  deleteSnapshot: [2, deleteSnapshot],
  rollBack: [2, rollBack],
  clone: [2, clone],
  forbiddenCommands: [4, onAny(() => true, expectRefusals)],
}
