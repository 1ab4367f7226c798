// A device that is detached without a control process must lose its links, whether it was specified
// by volume name or by path.
import { mkdtempSync, readdirSync, rmSync, symlinkSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { driversFor } from '../../../src/ublk/drivers.ts'
import { detachWithoutDaemon } from '../../../src/ublk/force-detach.ts'
import { DeviceLinks } from '../../../src/ublk/links.ts'
import { PretendData } from '../../helpers/pretend-data.ts'

const force = suite('detach without a control process')

const fenced = { volume: 'db', path: '/dev/nbd0', kind: 'nbd', state: 'fenced' }
const serves = { volume: 'new', path: '/dev/nbd0', kind: 'nbd', state: 'active' }
const other = { volume: 'web', path: '/dev/ublkb0', kind: 'ublk', state: 'active' }

/** Detaches `name`, and returns the links that remain. */
async function leftAfter(name: string): Promise<string[]> {
  const dir = mkdtempSync(join(tmpdir(), 'shoal-force-'))
  const [links, data] = [join(dir, 'links'), new PretendData()]
  data.overrides.set('device.list', () => [fenced, serves, other])
  data.overrides.set('volume.detach', () => ({}))
  try {
    await data.listen(join(dir, 'data.sock'))
    const shown = new DeviceLinks(links)
    await shown.set('new', '/dev/nbd0')
    symlinkSync('/dev/ublkb0', join(links, 'web'))
    await detachWithoutDaemon(dir, name, shown)
    return readdirSync(links).sort()
  } finally {
    await data.close()
    rmSync(dir, { recursive: true })
  }
}

force('removes the link of a device that is specified by volume or by path', async () => {
  assert.equal(await leftAfter('web'), ['new'])
  assert.equal(await leftAfter('/dev/ublkb0'), ['new'])
  assert.equal(await leftAfter('/dev/nbd0'), ['web'])
})

force('removes no link for a fenced nbd device, whose path belongs to another device', async () => {
  assert.equal(await leftAfter('db'), ['new', 'web'])
})

force('auto needs both drivers, and an export needs none', () => {
  assert.equal(driversFor('auto'), ['ublk', 'nbd'])
  assert.equal(driversFor('ublk'), ['ublk'])
  assert.equal(driversFor('export'), [])
})

force.run()
