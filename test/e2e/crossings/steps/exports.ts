// The steps for exports of every kind. NVMe exports and shares need ublk to be served, so they exist
// here only as disabled records, which still claim their volumes.
import * as assert from 'uvu/assert'
import { systemRandom } from '../../../../src/common/random.ts'
import type { Command } from '../../../../src/data/command.ts'
import type { ClusterState, ServiceProtocol } from '../../../../src/data/state.ts'
import { workloadWrite } from '../../../../src/state/exports/workloads.ts'
import { askData, propose } from '../../../helpers/cluster/data-socket.ts'
import { makeShare } from '../../../helpers/fixtures/share-fixture.ts'
import { whenIdle, withConnection } from '../io.ts'
import { type ExportKind, isSecondary, isServed, type Volume } from '../model.ts'
import { expectRefusal, expectRefusals } from '../refusals.ts'
import { foreignNetwork, Requests, send } from '../requests.ts'
import { onAny, type Steps, type World } from '../world.ts'

const isFree = (volume: Volume) => !volume.export && !isSecondary(volume)

/** Exports a volume that has no export. */
export async function createExport(
  world: World,
  volume: Volume,
  kind: ExportKind,
  peer = world.anyPeer(volume.site),
): Promise<void> {
  world.note('export', volume, `as ${kind} on ${peer}`)
  const [api, make] = [volume.site.at(peer), new Requests(volume)]
  const served = (uri: string) => ({ kind, peer, uri, isEnabled: true })
  if (kind === 'iscsi') {
    const { paths } = await send(api, make.exportOverIscsi())
    volume.export = served(paths.find(one => one.peer === peer)!.uri)
  } else if (kind === 'tls') {
    volume.export = served((await send(api, make.exportWithTls(peer))).uri)
  } else if (kind === 'socket') {
    volume.export = served((await send(api, make.exportOnSocket())).uri)
  } else {
    await createService(world, volume, kind)
    volume.export = { kind, peer, uri: '', isEnabled: false }
  }
}

/** The API refuses a service that no peer can serve, so this proposes the record that it starts with. */
async function createService(world: World, volume: Volume, type: 'nvme' | 'nfs' | 'smb') {
  const { site, id } = volume
  const make = new Requests(volume)
  const unservable = type === 'nvme' ? make.exportOverNvme() : make.share()
  await expectRefusal(world, world.admin(site), unservable, ['unsupported'])
  const { id: peer, dir } = site.peer('p1')
  const create = async (command: Command) => assert.is(await propose(dir, command), 'applied')
  if (type !== 'nvme') {
    const share = makeShare(volume, [peer!], `10.${id >> 8}.${id & 255}.1/24`, type)
    share.settings.is_enabled = false
    const writes = [workloadWrite(await askData<ClusterState>(dir, 'state.get'), share, share)]
    return create({ type: 'write_documents', writes })
  }
  const nqn = `nqn.2026-01.test:${id}`
  const protocol: ServiceProtocol = { type, nqn, transports: ['tcp'], hosts: ['nvme'] }
  const candidates = [{ peer: peer!, portal: `${foreignNetwork}.1:${5000 + id}`, slot: 0 }]
  const settings = { candidates, is_enabled: false, protocol }
  await create({ type: 'create_service', volume: id, identity: systemRandom.hex(16), settings })
}

/** Makes the checks try the present address of a volume from now on. */
export function rememberAddress({ model }: World, volume: Volume): void {
  if (volume.export?.uri) model.formerExports.push({ volume, address: volume.export })
}

/** Deletes the export of a volume. With `force`, a client is connected meanwhile. */
export async function deleteExport(world: World, volume: Volume, force = false): Promise<void> {
  world.note('delete the export of', volume, force ? 'by force' : '')
  const { site } = volume
  const { peer, uri, kind } = volume.export!
  const [api, make] = [site.at(peer), new Requests(volume)]
  if (force) {
    await withConnection(site, uri, async connection => {
      await connection.read(512)
      await expectRefusal(world, api, make.unexport(false), ['busy'])
      await send(api, make.unexport(true))
    })
  } else await whenIdle(() => send(api, make.unexport(false)))
  // Nothing shows whether the clients with TLS have left, or are only unreachable.
  if (force || !isServed(volume) || kind === 'tls') volume.hasOldClients = true
  rememberAddress(world, volume)
  volume.export = null
}

/** Enables or disables an iSCSI export. */
export async function setEnabled(world: World, volume: Volume, isEnabled: boolean): Promise<void> {
  world.note(isEnabled ? 'enable' : 'disable', 'the export of', volume)
  const api = world.admin(volume.site)
  await whenIdle(() => send(api, new Requests(volume).setEnabled(isEnabled)))
  volume.export = { ...volume.export!, isEnabled }
}

/** Detaches a volume that is served. An iSCSI export is only disabled, as the guide advises. */
export function stopServing(world: World, volume: Volume): Promise<void> {
  return volume.export!.kind === 'iscsi'
    ? setEnabled(world, volume, false)
    : deleteExport(world, volume)
}

/** Returns the step that exports a volume as one of `kinds`, and then tries what that forbids. */
function exportAs(...kinds: ExportKind[]) {
  return onAny(isFree, async (world, volume) => {
    await createExport(world, volume, world.dice.pick(kinds))
    await expectRefusals(world, volume)
  })
}

/** The steps of this feature. */
export const exportSteps: Steps = {
  exportOnSocket: [2, exportAs('socket')],
  exportWithTls: [1, exportAs('tls')],
  exportOverIscsi: [2, exportAs('iscsi')],
  exportOverNvme: [1, exportAs('nvme')],
  share: [1, exportAs('nfs', 'smb')],
  toggleExport: [
    2,
    onAny(
      volume => volume.export?.kind === 'iscsi' && !isSecondary(volume),
      (world, volume) => setEnabled(world, volume, !isServed(volume)),
    ),
  ],
  deleteExport: [3, onAny(volume => volume.export, deleteExport)],
  deleteDisabledExport: [2, onAny(volume => volume.export && !isServed(volume), deleteExport)],
}
