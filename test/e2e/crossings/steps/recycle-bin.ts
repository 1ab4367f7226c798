// The steps that delete, restore and purge volumes, and that give a name to another volume.
import * as assert from 'uvu/assert'
import { connect } from '../io.ts'
import { isLocked, isSecondary, isServed, remove, type Volume } from '../model.ts'
import { expectRefusal } from '../refusals.ts'
import { Requests, request, send } from '../requests.ts'
import { onAny, type Steps, type World } from '../world.ts'
import { createExport, deleteExport } from './exports.ts'
import { createVolume, rename } from './volumes.ts'

const isDeletable = (volume: Volume) => !volume.mirror && !isLocked(volume)
const inBin = ({ name, id }: Volume) => ({ name: `${name}~${id}` })

/** Permanently deletes a volume that nothing protects. */
export async function purge(world: World, volume: Volume): Promise<void> {
  world.note('purge', volume)
  await send(world.admin(volume.site), new Requests(volume).purge())
  remove(world.model.volumes, volume)
}

async function setProtected(world: World, volume: Volume, isProtected: boolean) {
  world.note(isProtected ? 'protect' : 'unprotect', volume)
  await send(world.admin(volume.site), new Requests(volume).protect(isProtected))
  volume.isProtected = isProtected
}

/** Ends the export and the protection of a volume. */
async function release(world: World, volume: Volume) {
  if (volume.export) await deleteExport(world, volume)
  if (volume.isProtected) await setProtected(world, volume, false)
}

async function recycle(world: World, volume: Volume) {
  await release(world, volume)
  world.note('delete', volume)
  await send(world.operator(volume.site, volume.name), new Requests(volume).delete())
  remove(world.model.volumes, volume)
  world.model.bin.push(volume)
  const make = new Requests({ ...volume, ...inBin(volume) })
  const uses = [make.exportOnSocket(), make.exportOverIscsi(), make.backUp(), make.mirror()]
  for (const wanted of [...uses, make.resize(), make.cloneCurrent()])
    await expectRefusal(world, world.admin(volume.site), wanted, ['not_found'])
}

async function undelete(world: World) {
  const { model } = world
  const volume = world.anyOf(model.bin.filter(one => model.room(one.site) > 0))
  if (!volume) return false
  const [api, params] = [world.admin(volume.site), inBin(volume)]
  const restoreAs = (name: string | null) => request('volume.restore', { params, body: { name } })
  const free = model.freeNames(volume.site)
  const isTaken = !free.includes(volume.name)
  if (isTaken) await expectRefusal(world, api, restoreAs(null), ['exists'])
  const name = isTaken ? world.dice.pick(free) : null
  world.note('restore', volume, `as ${name ?? volume.name}`)
  await send(api, restoreAs(name))
  volume.name = name ?? volume.name
  remove(model.bin, volume)
  return model.volumes.push(volume)
}

async function purgeFromBin(world: World) {
  const volume = world.anyOf(world.model.bin)
  if (!volume) return false
  world.note('purge', volume, 'from the bin')
  await world.admin(volume.site).call('volume.purge', { params: inBin(volume) })
  return remove(world.model.bin, volume)
}

/** Cuts a client off, and exports a new volume under the same name in the same way. */
async function reuseName(world: World, volume: Volume) {
  if (volume.export && !isServed(volume)) await deleteExport(world, volume)
  if (!volume.export) await createExport(world, volume, world.dice.pick(['socket', 'tls', 'iscsi']))
  const { site, name } = volume
  const { kind, peer } = volume.export!
  await deleteExport(world, volume, true)
  const isRenamed = volume.mirror || (world.model.room(site) > 0 && world.oneIn(2))
  if (isRenamed) await rename(world, volume, world.dice.pick(world.model.freeNames(site)))
  else await recycle(world, volume)
  const successor = await createVolume(world, site, name)
  await createExport(world, successor, kind, peer)
  if (kind === 'iscsi') return
  const plain = successor.export!.uri.replace(`~${successor.id}`, '')
  assert.not(await connect(site, plain), `${plain} leads to the next volume of that name`)
}

async function reuseAnyName(world: World) {
  const volume = world.anyVolume(
    one => !isLocked(one) && !isSecondary(one) && (!one.mirror || world.model.room(one.site) > 0),
  )
  return volume !== undefined && reuseName(world, volume)
}

/** The steps of this feature. */
export const recycleBinSteps: Steps = {
  delete: [4, onAny(isDeletable, recycle)],
  purge: [4, onAny(isDeletable, (world, one) => release(world, one).then(() => purge(world, one)))],
  undelete: [2, undelete],
  purgeFromBin: [2, purgeFromBin],
  protect: [
    1,
    onAny(
      () => true,
      (world, one) => setProtected(world, one, !one.isProtected),
    ),
  ],
  reuseName: [2, reuseAnyName],
}
