// The commands that must be refused, by the condition of the volume that they name. A refused command
// must leave the state of both clusters as it was.
import * as assert from 'uvu/assert'
import type { ApiClient } from '../../../src/api/client.ts'
import { type ErrorCode, ShoalError } from '../../../src/common/errors.ts'
import { isActive } from '../../../src/data/state.ts'
import { allServices } from '../../../src/state/exports/services.ts'
import { isTransferExport } from '../../../src/state/exports/transfer-exports.ts'
import { expectSame, isAutomatic } from './checks.ts'
import { hasService, isLocked, isSecondary, isServed, type Volume } from './model.ts'
import { type Request, Requests, request, send } from './requests.ts'
import type { World } from './world.ts'

/** The codes with which a cluster says that the state of an object forbids a command. */
const forbidden: ErrorCode[] = ['busy', 'conflict', 'refused', 'exists', 'bad_request']

/** The fields of the state that jobs, heads and gateways change by themselves. */
const volatileFields = new Set([
  ...['head', 'job', 'sweeps', 'generation', 'attachments', 'forwarders', 'fencing', 'parent'],
  ...['status', 'incoming', 'position', 'report', 'reports', 'holders', 'previous', 'retired'],
  // A merge moves a snapshot down to the layer of a deleted one (docs/internals/snapshots.md, S10).
  'layer',
])

/** Sends a command that must fail with one of `codes`, and must change nothing. */
export async function expectRefusal(
  world: World,
  api: ApiClient,
  wanted: Request,
  codes = forbidden,
): Promise<void> {
  const title = `${wanted.name} ${JSON.stringify(wanted.input)}`
  world.note('expect the refusal of', title)
  const before = await settingsOf(world)
  const error = await send(api, wanted).then(
    () => assert.unreachable(`${title} was accepted`),
    thrown => thrown,
  )
  if (!(error instanceof ShoalError && codes.includes(error.code))) throw error
  expectSame(`the state after the refused ${title}`, await settingsOf(world), before)
  world.refusals++
}

/** Returns the records of both clusters, without what changes in the background. */
async function settingsOf({ sites }: World): Promise<unknown[]> {
  const records = (await Promise.all(sites.map(site => site.state()))).flatMap(state => [
    ...state.volumes
      .filter(one => isActive(one) || one.recycled)
      .map(one => ({
        ...one,
        tree: one.tree.snapshots.filter(
          ({ name, state }) => state !== 'deleted' && !isAutomatic(name),
        ),
      })),
    ...state.exports.filter(one => !isTransferExport(one)),
    ...[
      state.iscsi.hosts,
      state.iscsi.targets,
      allServices(state),
      state.api_tokens,
      state.held_names,
    ].flat(),
    ...Object.values(state.sites).flat(),
    state.keys,
    state.settings,
  ])
  const omitVolatile = (key: string, value: unknown) =>
    volatileFields.has(key) ? undefined : value
  return JSON.parse(JSON.stringify(records, omitVolatile))
}

/** Returns the commands that need a volume's content, which a mirror or a restore has reserved. */
export function usesOfContent(make: Requests, volume: Volume): Request[] {
  const exports: Request[] = [make.exportOnSocket(), make.exportWithTls('p1')]
  if (!volume.export) exports.push(make.exportOverIscsi(), make.exportOverNvme(), make.share())
  const changes = [make.resize(), make.delete(), ...rollbacks(make, volume)]
  return [
    ...exports,
    ...changes,
    make.snapshot(),
    make.cloneCurrent(),
    make.backUp(),
    make.mirror(),
  ]
}

function rollbacks(make: Requests, volume: Volume): Request[] {
  return [...volume.snapshots.keys()].slice(-1).map(name => make.rollBack(name))
}

function deletionsOfLocked(make: Requests, volume: Volume): Request[] {
  const locked = [...volume.snapshots].filter(([, snapshot]) => snapshot.isLocked)
  return locked.map(([name]) => make.deleteSnapshot(name))
}

const isTarget = (volume: Volume) => volume.export?.kind === 'iscsi'
const ofMirror = (volume: Volume) => ({ params: { name: volume.mirror!.name } })

type Rule = [(volume: Volume) => unknown, (make: Requests, volume: Volume) => Request[]]

/** Each condition, with the commands that it forbids. */
const rules: Rule[] = [
  [isSecondary, usesOfContent],
  [isSecondary, (_, volume) => [request('mirror.sync', ofMirror(volume))]],
  [one => isSecondary(one) && one.export, make => [make.setEnabled(true)]],
  [one => one.mirror, make => [make.delete(), make.purge(), make.mirror()]],
  [one => one.mirror, (make, volume) => [make.deleteSnapshot(volume.mirror!.point)]],
  [
    one => one.mirror && !isSecondary(one),
    (_, volume) => [request('mirror.resync', ofMirror(volume))],
  ],
  [one => one.mirror && isServed(one), (_, volume) => [request('mirror.demote', ofMirror(volume))]],
  [isServed, rollbacks],
  [one => one.export, make => [make.delete(), make.purge(), make.exportOverNvme(), make.share()]],
  [one => one.export && !isTarget(one), make => [make.exportOverIscsi(), make.rename('unused')]],
  [
    one => hasService(one) || isTarget(one),
    make => [make.exportOnSocket(), make.exportWithTls('p1')],
  ],
  [one => isLocked(one) || one.isProtected, make => [make.delete(), make.purge()]],
  [isLocked, (make, volume) => [make.rename('unused'), ...deletionsOfLocked(make, volume)]],
  [one => one.snapshots.size > 0, make => [make.rekey()]],
  [one => one.isEncrypted, make => [make.backUp('plain')]],
  [() => true, make => [make.create(), make.shrink()]],
]

/** Sends every command that the condition of a volume forbids. */
export async function expectRefusals(world: World, volume: Volume): Promise<void> {
  const make = new Requests(volume)
  const all = rules.flatMap(([applies, list]) => (applies(volume) ? list(make, volume) : []))
  const rival = world.anyVolume(one => one.site === volume.site && one !== volume)
  if (rival) all.push(make.rename(rival.name, true))
  world.note('send forbidden commands for', volume)
  const api = world.admin(volume.site)
  for (const wanted of all) await expectRefusal(world, api, wanted)
}
