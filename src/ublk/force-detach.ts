// Detaches devices when no control process responds, for `shoal detach --force` and the demo's
// cleanup. A running data process must remove the device itself, because it has requests
// outstanding with the kernel and would otherwise keep serving a deleted device. Without one, the
// device is removed using the files that describe it.

import { join } from 'node:path'
import { type Clock, systemClock } from '../common/clock.ts'
import { ShoalError } from '../common/errors.ts'
import { DataClient } from '../data/client.ts'
import { forceDetach } from '../native.ts'
import { deviceNumbers, revokeFromContainers } from './container-nodes.ts'
import { hasLostPath } from './devices.ts'
import { DeviceLinks } from './links.ts'

const linkDir = '/dev/shoal'

/**
 * Forcibly detaches one device and removes its links. `run` is the `run` directory of the peer that
 * served it. `name` is the volume name or the device path.
 */
export async function detachWithoutDaemon(
  run: string,
  name: string,
  links = new DeviceLinks(linkDir),
  clock: Clock = systemClock,
): Promise<void> {
  const numbers = await deviceNumbers(name.startsWith('/') ? name : links.path(name))
  const data = await connectData(join(run, 'data.sock'), clock)
  const device = data
    ? await detachBy(data, name).finally(() => data.close())
    : forceDetach(join(run, 'devices'), name)
  if (device === null) return
  await links.removeAll(device)
  await revokeFromContainers(numbers)
}

/** Detaches all linked devices of that peer. Devices of other peers on this machine are kept. */
export async function detachAllWithoutDaemon(run: string): Promise<void> {
  const links = new DeviceLinks(linkDir)
  for (const { device } of await links.list()) {
    await detachWithoutDaemon(run, device, links).catch(() => undefined)
  }
}

async function connectData(socketPath: string, clock: Clock): Promise<DataClient | null> {
  const ignored = () => undefined
  try {
    const init = { socketPath, clock, onEvent: ignored, onClose: ignored }
    return (await DataClient.connect(init)).client
  } catch (thrown) {
    if (thrown instanceof ShoalError && thrown.code === 'unavailable') return null
    throw thrown
  }
}

/** Detaches through the data process, and returns the path that the device had, if known. */
async function detachBy(data: DataClient, name: string): Promise<string | null> {
  const served = await data.request('device.list', {})
  await data.request('volume.detach', { volume: name, force: true })
  const found = served.find(one => [one.volume, one.path].includes(name) && !hasLostPath(one))
  return found?.path ?? null
}
