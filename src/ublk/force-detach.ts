// The way out when no control process answers. A data process that lives takes the device down itself:
// it owes the kernel answers, and it would go on with a device that is gone. With none, the device goes by
// the files that describe it.

import { join } from 'node:path'
import { type Clock, systemClock } from '../common/clock.ts'
import { ShoalError } from '../common/errors.ts'
import { DataClient } from '../data/client.ts'
import { forceDetach } from '../native.ts'
import { hasLostPath } from './devices.ts'
import { DeviceLinks } from './links.ts'

const linkDir = '/dev/shoal'

/**
 * `run`: DIR/run of the peer that had the volume, where its device files lie.
 * `name`: of the volume, or the path of its device.
 */
export async function detachWithoutDaemon(
  run: string,
  name: string,
  links = new DeviceLinks(linkDir),
  clock: Clock = systemClock,
): Promise<void> {
  const data = await connectData(join(run, 'data.sock'), clock)
  const device = data
    ? await detachBy(data, name).finally(() => data.close())
    : forceDetach(join(run, 'devices'), name)
  if (device !== null) await links.removeAll(device)
}

/** Every device of that peer which has a name; those of other peers of this machine stay. */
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

/** Gives the path of the device that was there. */
async function detachBy(data: DataClient, name: string): Promise<string | null> {
  const served = await data.request('device.list', {})
  await data.request('volume.detach', { volume: name, force: true })
  const found = served.find(one => [one.volume, one.path].includes(name) && !hasLostPath(one))
  return found?.path ?? null
}
