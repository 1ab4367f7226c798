// The steps for the token that is limited to `tenantPrefix`. The other steps use it through
// `World.operator`; these try what it must not do.
import { expectSame } from '../checks.ts'
import type { ClockedSite } from '../clocked-site.ts'
import { isSecondary, tenantPrefix, type Volume } from '../model.ts'
import { expectRefusal } from '../refusals.ts'
import { type Request, Requests, request } from '../requests.ts'
import { onAny, type Steps, type World } from '../world.ts'

/** More than the volumes of the model ever need. */
const quota = 64 << 20

const isTenants = (volume: Volume) => volume.name.startsWith(tenantPrefix)

/** Creates the limited token of a cluster. */
export async function createToken(site: ClockedSite): Promise<void> {
  const scope = { role: 'operator', prefix: tenantPrefix, quota } as const
  const body = { name: 'tenant', ...scope, ttl_ms: 365 * 86_400_000 }
  site.tenantToken = (await site.api.call('token.create', { body })).token
}

async function replaceToken(world: World) {
  const site = world.dice.pick(world.sites)
  world.note(`replace the token of ${site.name}`)
  const revoked = site.remote()
  await site.api.call('token.revoke', { params: { name: 'tenant' } })
  await createToken(site)
  const body = {
    name: `${tenantPrefix}unused`,
    size: 4096,
    policy: 'two',
    block_size: 512,
  } as const
  await expectRefusal(world, revoked, request('volume.create', { body }), ['unauthorized'])
}

async function expectDenied(world: World, { site }: Volume, all: Request[]) {
  for (const wanted of all) await expectRefusal(world, site.remote(), wanted, ['denied'])
  const visible = await site.remote().call('volume.list', { query: { active: true, usage: false } })
  expectSame(
    'the volumes that the limited token sees',
    visible.map(one => one.name),
    world.model
      .volumesOf(site)
      .filter(isTenants)
      .map(one => one.name),
  )
}

function useForeignVolume(world: World, volume: Volume) {
  const make = new Requests(volume)
  const own = `${tenantPrefix}unused`
  const reads = [make.exportOnSocket(), make.cloneCurrent(own), make.rename(own), make.backUp()]
  return expectDenied(world, volume, [...reads, make.resize(), make.snapshot(), make.delete()])
}

async function exceedScope(world: World, volume: Volume) {
  const make = new Requests(volume)
  const escapes = [make.rename('unused'), make.cloneCurrent(), make.mirror(), make.backUp()]
  await expectDenied(world, volume, [...escapes, make.purge(), make.protect(false)])
  if (isSecondary(volume)) return
  const api = world.operator(volume.site, volume.name)
  await expectRefusal(world, api, make.resize(2 * quota), ['no_space'])
}

/** The steps of this feature. */
export const tokenSteps: Steps = {
  replaceToken: [1, replaceToken],
  useForeignVolume: [1, onAny(volume => !isTenants(volume), useForeignVolume)],
  exceedScope: [1, onAny(isTenants, exceedScope)],
}
