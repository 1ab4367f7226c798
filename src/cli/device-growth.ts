// Finds out whether the clients of a volume see its new size, for `shoal volume resize`.
import type { Reply } from '../api/contract.ts'
import { poll } from '../common/clock.ts'
import { formatSize } from '../common/units.ts'

type Device = Reply<'device.attach'>
type Volume = Pick<Reply<'volume.resize'>, 'name' | 'size' | 'attached' | 'exports'>

const growthMs = 10_000
const pollMs = 100

/**
 * Waits until the volume's device on this peer has grown or has failed to. Returns one note for
 * each kind of client that may still see the old size.
 */
export async function awaitDeviceGrowth(
  volume: Volume,
  listDevices: () => Promise<Device[]>,
  limitMs = growthMs,
): Promise<string[]> {
  const { name, size, attached, exports } = volume
  if (exports.some(one => one.kind === 'iscsi'))
    return ['iSCSI hosts see the new size after a rescan; on Linux: iscsiadm -m session --rescan']
  if (exports.some(one => one.kind === 'nvme')) return ['the NVMe export grows automatically']
  const hasNbd = exports.some(one => one.kind !== 'vhost-user')
  const notes = hasNbd ? ['NBD clients see the new size when they next connect'] : []
  if (!attached || attached.via === 'export') return notes
  const isOwn = (one: Device) =>
    one.volume === name && one.kind !== 'export' && one.generation === attached.generation
  const hasGrown = (one: Device) => (one.size ?? 0) >= size
  let device = undefined as Device | undefined
  await poll(limitMs, pollMs, async () => {
    device = (await listDevices()).find(isOwn)
    return !device || hasGrown(device) || device.resize_error !== null || undefined
  })
  if (device && hasGrown(device)) return notes
  return [...notes, device ? describeLag(device) : describeRemote(name, attached)]
}

function describeLag({ volume, device, size, resize_error }: Device): string {
  if (size === null || resize_error === null)
    return `${device || volume} has not grown yet; check with: shoal device list`
  return (
    `${device} still has ${formatSize(size)}: ${resize_error}\n` +
    'next: stop and start its container, or unmount it with shoal umount and mount it again; ' +
    `if you have attached it yourself: shoal detach ${volume} && shoal attach ${volume}`
  )
}

function describeRemote(name: string, { peer, via }: NonNullable<Volume['attached']>): string {
  if (via !== 'ublk') return `the device on ${peer} grows automatically`
  return (
    `the device on ${peer} grows automatically if that peer runs Linux 6.16 or newer; ` +
    `otherwise it grows when ${name} is next attached or mounted there, or its container is restarted`
  )
}
