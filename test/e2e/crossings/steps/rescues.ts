// The steps that kill a cluster, read volumes from its disks with `shoal rescue`, and start it again.
import { readdirSync, readFileSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import * as assert from 'uvu/assert'
import { waitForStateBackups } from '../../../helpers/cluster/state-backups.ts'
import { runShoal } from '../../../helpers/run-shoal.ts'
import { until } from '../../../helpers/until.ts'
import type { ClockedSite } from '../clocked-site.ts'
import { expectBytes } from '../io.ts'
import { isUsable, type Mirror, type Volume } from '../model.ts'
import { onAny, type Step, type Steps, type World } from '../world.ts'
import { failRestore } from './backups.ts'
import { interruptPoint, onAnyMirror, resumePoint } from './mirrors.ts'

/** A volume or a snapshot to extract. */
interface Image {
  name: string
  content: Buffer
  /** Whether a job was writing it. The rescue may then fail, but must not call other data complete. */
  isPartial: boolean
}

async function rescue(world: World, site: ClockedSite, images: Image[]) {
  world.note(`kill ${site.name}`)
  await untilSaved(site)
  await site.kill()
  for (const image of images) await extract(world, site, image)
  world.note(`start ${site.name}`)
  await site.restart()
}

/** Waits until the disks have the final state. A merge after it would make the rescue doubt the volume. */
function untilSaved(site: ClockedSite) {
  return until('a saved state without merges', async () => {
    const { index } = await site.state()
    if ((await site.api.call('task.list')).some(one => one.kind === 'merge')) return false
    await waitForStateBackups(site)
    return (await site.state()).index === index
  })
}

async function extract(world: World, site: ClockedSite, { name, content, isPartial }: Image) {
  world.note(`rescue ${site.name}/${name}`)
  const disks = site.peers.flatMap(({ dir }) =>
    readdirSync(join(dir, 'disks')).map(disk => join(dir, 'disks', disk)),
  )
  const to = join(world.dir, 'rescued.img')
  const flags = ['--volume', name, '--to', to, '--recovery-file', site.recoveryFile]
  const { code, stdout, stderr } = await runShoal(['rescue', 'extract', ...disks, ...flags])
  if (code === 0) expectBytes(`the rescued image of ${name}`, readFileSync(to), content)
  else assert.ok(isPartial && /mirror|restore/.test(stdout + stderr), stdout + stderr)
  rmSync(to, { force: true })
}

/** Rescues a volume, one of its snapshots, and a volume from the recycle bin. */
function rescueVolume(world: World, { site, name, content, snapshots }: Volume) {
  const images = [{ name, content }]
  const snapshot = world.anyOf([...snapshots])
  if (snapshot) images.push({ name: `${name}@${snapshot[0]}`, content: snapshot[1].content })
  const deleted = world.anyOf(world.model.bin.filter(one => one.site === site))
  if (deleted) images.push({ name: `${deleted.name}~${deleted.id}`, content: deleted.content })
  return rescue(
    world,
    site,
    images.map(one => ({ ...one, isPartial: false })),
  )
}

async function rescueDuringPoint(world: World, mirror: Mirror) {
  await interruptPoint(world, mirror)
  const { site, name, content } = mirror.copies[0]!
  await rescue(world, site, [
    { name, content, isPartial: true },
    { name: `${name}@${mirror.point}`, content, isPartial: false },
  ])
  await resumePoint(world, mirror)
}

const rescueDuringRestore: Step = onAny(isUsable, (world, volume) =>
  failRestore(world, volume, ({ site, name, content }) =>
    rescue(world, site, [{ name, content, isPartial: true }]),
  ),
)

/** The steps of this feature. */
export const rescueSteps: Steps = {
  rescue: [1, onAny(() => true, rescueVolume)],
  rescueDuringPoint: [1, onAnyMirror(rescueDuringPoint)],
  rescueDuringRestore: [1, rescueDuringRestore],
}
