// The steps that move the wall clocks of a cluster, and then its cluster time. A correction must end
// nothing and reorder nothing. An accepted step ends the locks and empties the recycle bin.
import { until } from '../../../helpers/until.ts'
import type { ClockedSite } from '../clocked-site.ts'
import { write } from '../io.ts'
import { isUsable, remove } from '../model.ts'
import type { Steps, World } from '../world.ts'
import { backUp, backUpOnSchedule, restore } from './backups.ts'
import { sync } from './mirrors.ts'

const dayMs = 86_400_000
/** Certificates are backdated by a week, so the other cluster and the test still accept them. */
const daysMax = 6
/** Longer than the locks and the retention of the recycle bin. */
const acceptedDays = 2

async function stepTime(world: World, site: ClockedSite, days: number, mode: 'accept' | 'correct') {
  world.note(`${mode} the time of ${site.name} from +${site.clockDays} to +${days} days`)
  const by_ms = (days - site.clockDays) * dayMs
  site.clock.set(days)
  site.clockDays = days
  await until('the suspension of expiry', async () => {
    const { offset_ms, suspended_since } = await site.api.call('time.show')
    return (
      offset_ms !== null &&
      (mode === 'correct' || suspended_since !== null) &&
      Math.abs(offset_ms - by_ms) < dayMs / 2
    )
  })
  await site.api.call('time.step', { body: { mode, by_ms } })
  await until('a confirmed time', async () => (await site.api.call('time.show')).confirmed)
  // A step makes a point due, which would otherwise arrive during a later check.
  for (const mirror of world.model.mirrors)
    if (mirror.sources[0]!.site === site) await sync(world, mirror)
}

/** Corrects the time between two backups and two points, whose order must stay. */
async function correct(world: World, site: ClockedSite, days: number) {
  const volume = world.anyVolume(one => one.site === site && isUsable(one))
  const mirror = world.anyOf(world.model.mirrors)
  const before = volume && (await backUp(world, volume))
  if (mirror) await sync(world, mirror)
  await stepTime(world, site, days, 'correct')
  if (mirror) await sync(world, mirror)
  if (!volume) return
  await write(world, volume)
  const after = world.oneIn(2)
    ? backUpOnSchedule(world, volume)
    : backUp(world, volume, before!.target)
  await restore(world, await after)
}

async function correctForwards(world: World) {
  const site = world.anyOf(world.sites.filter(one => one.clockDays < daysMax))
  return site !== undefined && correct(world, site, site.clockDays + 1)
}

async function correctBackwards(world: World) {
  const site = world.anyOf(world.sites.filter(one => one.clockDays > 0))
  return site !== undefined && correct(world, site, world.dice.below(site.clockDays))
}

async function accept(world: World) {
  const { model } = world
  const site = world.anyOf(world.sites.filter(one => one.clockDays + acceptedDays <= daysMax))
  if (!site) return false
  await stepTime(world, site, site.clockDays + acceptedDays, 'accept')
  await until('an empty bin', async () => (await site.api.call('volume.list_deleted')).length === 0)
  for (const volume of model.bin.filter(one => one.site === site)) remove(model.bin, volume)
  for (const volume of model.volumesOf(site))
    for (const snapshot of volume.snapshots.values()) snapshot.isLocked = false
  return true
}

/** The steps of this feature. */
export const clockSteps: Steps = {
  correctForwards: [1, correctForwards],
  correctBackwards: [2, correctBackwards],
  acceptTime: [1, accept],
}
