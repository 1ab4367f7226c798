// Compares the clusters with the model. `checkAll` runs after every step, and `audit` after every deck.
import * as assert from 'uvu/assert'
import { isHealthy } from '../../helpers/cluster/health.ts'
import type { ClockedSite } from './clocked-site.ts'
import { connect, expectBytes, expectSnapshot, withVolume } from './io.ts'
import { isSecondary, isServed, isUsable, type Volume } from './model.ts'
import { titleOf, type World } from './world.ts'

/** Only the latest former exports are tried after each step. */
const formerExportsChecked = 6

/** Checks that every process is alive, and that every volume has the expected settings and bytes. */
export async function checkAll(world: World): Promise<void> {
  for (const site of world.sites) site.assertAlive()
  world.model.trackHeirs()
  await Promise.all(world.sites.map(site => checkInventory(world, site)))
  await checkFormerExports(world)
  await Promise.all(world.model.volumes.map(volume => checkBytes(world, volume)))
}

/** Also reads every snapshot, and waits until the status of both clusters is the expected one. */
export async function audit(world: World): Promise<void> {
  for (const volume of world.model.volumes)
    for (const [name, { content }] of volume.snapshots)
      await expectSnapshot(world, volume, name, content)
  for (const { site, name } of world.model.volumes.filter(one => world.model.heirs.has(one)))
    await site.api.call('named_schedule.release', { body: { volumes: [name], dry_run: false } })
  for (const site of world.sites) await untilExpectedStatus(world, site)
  await checkAll(world)
}

/** The only warnings are those about the exports that the operator could enable. */
async function untilExpectedStatus({ model }: World, site: ClockedSite): Promise<void> {
  const disabled = model.volumesOf(site).filter(one => !isUsable(one) && !isSecondary(one))
  const codes = new Set<string>(disabled.length > 0 ? ['service_disabled'] : [])
  await site.waitFor(`the warnings [${[...codes]}] at ${site.name}`, ({ health, reasons }) => {
    const warnings = reasons.filter(one => one.severity !== 'ok')
    const others = warnings.filter(one => !codes.has(one.code))
    const shown = new Set(warnings.map(one => one.code))
    return codes.isSubsetOf(shown) && isHealthy({ health, reasons: others })
  })
}

/** Whether a mirror or a backup has taken the snapshot. */
export function isAutomatic(snapshot: string): boolean {
  return /^(mirror|backup|diverged)-/.test(snapshot)
}

/** Compares the content of a volume. One that no client can open is read through a snapshot. */
export async function checkBytes(world: World, volume: Volume): Promise<void> {
  const { site, name, content } = volume
  if (isSecondary(volume)) return expectSnapshot(world, volume, volume.mirror!.point, content)
  if (isUsable(volume)) {
    const found = await withVolume(world, volume, connection => connection.read(content.length))
    return expectBytes(titleOf(volume), found, content)
  }
  const peer = world.anyPeer(site)
  const snapshots = [`${name}@probe`]
  await site.api.call('snapshot.create', {
    body: { snapshots, keep_ms: null, lock_ms: null, freeze: false },
  })
  await expectSnapshot(world, volume, 'probe', content, peer)
  await site.api.call('snapshot.delete', { body: { snapshots, force: false, dry_run: false } })
}

/** An address may lead to its own volume again, but never to another one. */
async function checkFormerExports({ model }: World): Promise<void> {
  for (const { volume, address } of model.formerExports.slice(-formerExportsChecked)) {
    const connection = await connect(volume.site, address.uri)
    if (!connection) continue
    const what = `${address.uri}, a former address of ${titleOf(volume)},`
    assert.ok(isServed(volume), `${what} leads to another volume`)
    const found = await connection.read(volume.content.length).finally(() => connection.close())
    expectBytes(what, found, volume.content)
  }
}

async function checkInventory({ model }: World, site: ClockedSite): Promise<void> {
  const volumes = model.volumesOf(site)
  const expected = volumes.map(volume => ({
    id: volume.id,
    name: volume.name,
    size: volume.content.length,
    encrypted: volume.isEncrypted,
    protected: volume.isProtected,
    snapshots: [...volume.snapshots.keys()],
    exports: listedExports(volume),
  }))
  for (const peer of site.peers) {
    const query = { active: true, usage: false, current: true }
    const found = (await site.at(peer.name).call('volume.list', { query })).map(one => ({
      id: one.id,
      name: one.name,
      size: one.size,
      encrypted: one.encrypted,
      protected: one.protected,
      snapshots: one.snapshots.filter(name => !isAutomatic(name)),
      exports: one.exports.map(({ kind }) => kind).filter(kind => kind !== 'transfer'),
    }))
    expectSame(`the volumes at ${site.name}/${peer.name}`, found, expected)
  }
  expectSame(
    `the recycle bin of ${site.name}`,
    (await site.api.call('volume.list_deleted')).map(one => one.name),
    model.bin.filter(one => one.site === site).map(one => `${one.name}~${one.id}`),
  )
  const mirrors = await site.api.call('mirror.list')
  expectSame(
    `the mirrors of ${site.name}`,
    mirrors.map(one => [one.name, one.role, one.state, one.last_point?.snapshot, one.volumes]),
    model.mirrors.map(({ name, sources, copies, point }) => {
      const [role, own] = sources[0]!.site === site ? ['primary', sources] : ['secondary', copies]
      return [name, role, 'ok', point, own.map(one => one.name)]
    }),
  )
}

/** Returns the kinds of export that the API lists for a volume. It lists shares separately. */
function listedExports(volume: Volume): string[] {
  const kind = volume.export?.kind
  if (kind === undefined || kind === 'nfs' || kind === 'smb') return []
  return [kind === 'iscsi' || kind === 'nvme' ? kind : 'nbd']
}

/** Compares two lists in any order, and throws with the items that only one of them has. */
export function expectSame(what: string, found: unknown[], expected: unknown[]): void {
  const [has, wants] = [found, expected].map(list => list.map(one => JSON.stringify(one)))
  const lines = [
    ...has!.filter(one => !wants!.includes(one)).map(one => `found    ${one}`),
    ...wants!.filter(one => !has!.includes(one)).map(one => `expected ${one}`),
  ]
  const isSame = lines.length === 0 && found.length === expected.length
  assert.ok(isSame, [`${what}: unexpected content`, ...lines].join('\n'))
}
