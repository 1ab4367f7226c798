// The steps for mirrors: points, interrupted points, switch-overs in both directions, and fail-overs.
// Between two steps, each mirror has one primary and is idle.
import * as assert from 'uvu/assert'
import { until } from '../../../helpers/until.ts'
import { policies } from '../clocked-site.ts'
import { expectSnapshot, write } from '../io.ts'
import { isServed, isUsable, type Mirror, padded, remove, type Volume } from '../model.ts'
import { expectRefusal, expectRefusals } from '../refusals.ts'
import { mirrorRequest, Requests, request, send } from '../requests.ts'
import type { Step, Steps, World } from '../world.ts'
import { createExport, deleteExport, setEnabled, stopServing } from './exports.ts'
import { grow } from './volumes.ts'

const mirrorsMax = 2
/** A cut connection loses up to 200 KiB, so a point must be larger to arrive in part. */
const interruptedBytes = 1 << 20

const primaryOf = (mirror: Mirror) => mirror.sources[0]!.site
const secondaryOf = (mirror: Mirror) => mirror.copies[0]!.site
const paramsOf = ({ name }: Mirror) => ({ name })

/** Sends a point. A copy never shrinks, and reads as zeros beyond the end of its source. */
export async function sync(world: World, mirror: Mirror): Promise<void> {
  world.note(`sync ${mirror.name} from ${primaryOf(mirror).name}`)
  mirror.point = await primaryOf(mirror).sync(mirror.name)
  await primaryOf(mirror).untilMirror(mirror.name, 'an idle mirror', one => one.state === 'ok')
  copyContent(mirror)
}

function copyContent({ sources, copies }: Mirror): void {
  for (const [index, copy] of copies.entries())
    copy.content = padded(sources[index]!.content, copy.content.length)
}

function reverse(mirror: Mirror): void {
  Object.assign(mirror, { sources: mirror.copies, copies: mirror.sources })
}

async function detach(world: World, volumes: Volume[]): Promise<void> {
  for (const volume of volumes.filter(isServed)) await stopServing(world, volume)
}

/** Lets clients use a volume of a primary, whose export may be disabled. */
async function makeUsable(world: World, volume: Volume): Promise<void> {
  if (volume.export?.isEnabled !== false) return
  if (volume.export.kind === 'iscsi') await setEnabled(world, volume, true)
  else await deleteExport(world, volume)
}

function setLinksDown(world: World, isDown: boolean): void {
  world.note(`the link is ${isDown ? 'down' : 'up'}`)
  for (const site of world.sites) site.setLinkDown(isDown)
}

/** Overwrites a volume, and takes the link down when its secondary has a part of the new data. */
export async function interruptPoint(world: World, mirror: Mirror): Promise<void> {
  const source = mirror.sources[0]!
  await makeUsable(world, source)
  if (source.content.length < interruptedBytes) await grow(world, source, interruptedBytes)
  await sync(world, mirror)
  await write(world, source, [0, interruptedBytes])
  world.note(`interrupt a point of ${mirror.name}`)
  const { links } = source.site
  const onCut = () => setLinksDown(world, true)
  for (const link of links)
    Object.assign(link, { bytes: 0, cutEvery: 0.75 * interruptedBytes, onCut })
  await source.site.api.call('mirror.sync', { params: paramsOf(mirror) })
  await until('a part of the point', async () => {
    const { sites, exports } = await secondaryOf(mirror).state()
    const { incoming } = sites.mirrors.find(one => one.name === mirror.name)!.state
    return incoming!.offsets[0]! > 0 && exports.every(one => one.volume !== mirror.copies[0]!.id)
  })
  for (const link of links) link.cutEvery = Infinity
}

/** Completes the point that `interruptPoint` has begun. */
export async function resumePoint(world: World, mirror: Mirror): Promise<void> {
  setLinksDown(world, false)
  await sync(world, mirror)
}

async function create(world: World) {
  const { model } = world
  const canBeCopied = ({ site, name, mirror }: Volume) =>
    !mirror && model.freeNames(world.otherThan(site)).includes(name)
  const first = world.anyVolume(
    one => canBeCopied(one) && model.room(world.otherThan(one.site)) > 0,
  )
  if (!first || model.mirrors.length >= mirrorsMax) return false
  const [site, far] = [first.site, world.otherThan(first.site)]
  const second = world.anyVolume(one => one !== first && one.site === site && canBeCopied(one))
  const sources = second && model.room(far) > 1 && world.oneIn(2) ? [first, second] : [first]
  const name = world.newName('m')
  const names = sources.map(one => one.name)
  const taken = world.anyVolume(one => one.site === site && !one.mirror && !canBeCopied(one))
  if (taken) {
    const wanted = mirrorRequest(name, [...names, taken.name], 'two')
    await expectRefusal(world, site.api, wanted, ['exists'])
  }
  world.note(`create mirror ${name} of`, ...sources)
  await send(site.api, mirrorRequest(name, names, world.dice.pick(policies)))
  const mirror: Mirror = { name, sources, copies: [], point: '' }
  for (const { name, content, isEncrypted } of sources) {
    const { id } = await far.api.call('volume.show', { params: { name }, query: { current: true } })
    mirror.copies.push(model.add({ site: far, id, name, content, isEncrypted }))
  }
  for (const volume of [...sources, ...mirror.copies]) volume.mirror = mirror
  model.mirrors.push(mirror)
  return sync(world, mirror)
}

async function writeAndSync(world: World, mirror: Mirror) {
  for (const source of mirror.sources.filter(isUsable)) await write(world, source)
  await sync(world, mirror)
}

async function switchOver(world: World, mirror: Mirror) {
  const [from, to, params] = [primaryOf(mirror), secondaryOf(mirror), paramsOf(mirror)]
  const promote = request('mirror.promote', { params, body: { force: false } })
  await expectRefusal(world, world.admin(to), promote, ['would_lose_data'])
  const first = mirror.sources[0]!
  if (!first.export && world.oneIn(2)) await createExport(world, first, 'iscsi')
  await detach(world, mirror.sources)
  world.note(`switch ${mirror.name} over to ${to.name}`)
  await world.admin(from).call('mirror.demote', { params })
  await from.untilMirror(mirror.name, 'the hand-over', one => one.role === 'secondary')
  copyContent(mirror)
  await send(world.admin(to), promote)
  reverse(mirror)
  await sync(world, mirror)
  for (const volume of mirror.copies) await expectRefusals(world, volume)
}

/** Promotes the secondary while the link is down, and then lets a random side yield. */
async function failOver(world: World, mirror: Mirror) {
  const params = paramsOf(mirror)
  if (world.oneIn(2)) await interruptPoint(world, mirror)
  else setLinksDown(world, true)
  const common = mirror.copies.map(one => Buffer.from(one.content))
  world.note(`promote ${mirror.name} at ${secondaryOf(mirror).name} by force`)
  await world.admin(secondaryOf(mirror)).call('mirror.promote', { params, body: { force: true } })
  for (const volume of [...mirror.sources, ...mirror.copies])
    if (volume.export?.isEnabled !== false && !world.oneIn(3)) await write(world, volume)
  setLinksDown(world, false)
  await secondaryOf(mirror).api.call('mirror.sync', { params })
  for (const site of world.sites)
    await site.untilMirror(mirror.name, 'the divergence', one => one.state === 'diverged')
  if (!world.oneIn(3)) reverse(mirror)
  await yieldTo(world, mirror, common)
}

/** Makes the side of the copies a secondary. It must keep what differs from the `common` point. */
async function yieldTo(world: World, mirror: Mirror, common: Buffer[]) {
  const site = secondaryOf(mirror)
  await detach(world, mirror.copies)
  const { role } = await site.api.call('mirror.show', { params: paramsOf(mirror) })
  assert.is(role, 'primary', `${site.name} has yielded without a command`)
  world.note(`${site.name} yields`)
  await world.admin(site).call('mirror.resync', { params: paramsOf(mirror) })
  await site.untilMirror(mirror.name, 'the yield', one => one.role === 'secondary')
  for (const [index, copy] of mirror.copies.entries()) {
    const { length } = common[index]!
    if (padded(copy.content, length).equals(padded(common[index]!, copy.content.length))) continue
    const saved = (await site.snapshotsOf(copy.name)).findLast(one => one.startsWith('diverged-'))
    assert.ok(saved, `the diverged data of ${copy.name} was not kept`)
    await expectSnapshot(world, copy, saved, copy.content)
    await send(site.api, new Requests(copy).deleteSnapshot(saved))
  }
  await sync(world, mirror)
}

/** Both sides keep their volumes, and the copies have the last complete point. */
async function deleteMirror(world: World, mirror: Mirror) {
  const isInterrupted = world.oneIn(3)
  if (isInterrupted) await interruptPoint(world, mirror)
  world.note(`delete mirror ${mirror.name}`)
  for (const site of world.dice.shuffle(world.sites))
    await world.admin(site).call('mirror.delete', { params: paramsOf(mirror) })
  if (isInterrupted) setLinksDown(world, false)
  for (const volume of [...mirror.sources, ...mirror.copies]) volume.mirror = null
  remove(world.model.mirrors, mirror)
}

/** Returns a step that runs `action` on a random mirror. */
export function onAnyMirror(action: (world: World, mirror: Mirror) => Promise<unknown>): Step {
  return async world => {
    const mirror = world.anyOf(world.model.mirrors)
    return mirror !== undefined && action(world, mirror)
  }
}

/** The steps of this feature. */
export const mirrorSteps: Steps = {
  createMirror: [3, create],
  syncMirror: [3, onAnyMirror(writeAndSync)],
  resumePoint: [
    1,
    onAnyMirror((world, one) => interruptPoint(world, one).then(() => resumePoint(world, one))),
  ],
  switchOver: [3, onAnyMirror(switchOver)],
  failOver: [1, onAnyMirror(failOver)],
  deleteMirror: [1, onAnyMirror(deleteMirror)],
}
