// The steps that replace the cluster key, and the key of a volume.
import { until } from '../../../helpers/until.ts'
import { isAutomatic } from '../checks.ts'
import { write } from '../io.ts'
import { isLocked, isUsable, type Volume } from '../model.ts'
import { Requests, send } from '../requests.ts'
import { onAny, type Steps, type World } from '../world.ts'

/** Afterwards a rescue gets only the new recovery file. */
async function rotateKey(world: World) {
  const site = world.dice.pick(world.sites)
  world.note(`rotate the key of ${site.name}`)
  const [current] = await site.api.call('key.list')
  await site.replaceKey(current!.id)
  await until('the end of the rotation', async () =>
    (await site.api.call('key.list')).every(one => one.state !== 'previous'),
  )
}

/** A volume can be rewritten only while it has a single layer, and no parent. */
async function makeFlat(volume: Volume) {
  const { site, name, id } = volume
  const snapshots = [
    ...volume.snapshots.keys(),
    ...(await site.snapshotsOf(name)).filter(isAutomatic),
  ]
  const make = new Requests(volume)
  // The snapshots that a job has released may expire meanwhile.
  for (const snapshot of snapshots)
    await send(site.api, make.deleteSnapshot(snapshot)).catch(thrown => {
      if (thrown.code !== 'not_found' || !isAutomatic(snapshot)) throw thrown
    })
  volume.snapshots.clear()
  const record = async () => (await site.state()).volumes.find(one => one.id === id)!
  if ((await record()).parent) await site.api.call('volume.flatten', { params: { name } })
  await until(`a single layer in ${name}`, async () => {
    const { parent, tree } = await record()
    return parent === null && tree.layers.length === 1 && tree.snapshots.length === 0
  })
}

/** Encrypts a volume or gives it a new key, and writes to it meanwhile. */
async function rekey(world: World, volume: Volume) {
  const { site, name, id } = volume
  world.note('rekey', volume)
  await makeFlat(volume)
  const body = { rekey: volume.isEncrypted, dry_run: false }
  await world.operator(site, name).call('volume.encrypt', { params: { name }, body })
  if (isUsable(volume)) await write(world, volume)
  await until(`the new key of ${name}`, async () => {
    const { rekey, conversion } = (await site.state()).volumes.find(one => one.id === id)!
    return rekey === null && conversion === null
  })
  volume.isEncrypted = true
}

/** The steps of this feature. */
export const keySteps: Steps = {
  rotateKey: [1, rotateKey],
  rekey: [2, onAny(one => !one.mirror && !one.wasCloned && !isLocked(one), rekey)],
}
