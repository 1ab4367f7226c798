// Restores a compressed volume into a pool that holds less than its logical size.
import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { Site } from '../../helpers/cluster/site.ts'

const test = suite('restore of compressed data')
const site = new Site()
const pieces = [0, 1, 2, 3, 4].map(at => `-P ${at + 1} ${at * 32}M 32M`)

before(test, () => site.up('--peers', '1', '--disk-size', '128MiB', '--no-volume'))
test.after(() => site.down())

test('the restored volume fits beside the original', async () => {
  await site.run('volume create db --size 160MiB --compress')
  for (const piece of pieces) {
    await site.withExport('db', uri => qemuIo(uri, `write ${piece}`))
    await site.run('volume compress db --wait')
  }
  const directory = join(site.dir, 'backups')
  mkdirSync(directory)
  await site.run(`backup target add nas file://${directory} --no-encrypt`)
  await site.restore('nas', 'db', await site.backUp('db', 'nas'), 'copy')
  await site.withExport('copy', uri => qemuIo(uri, ...pieces.map(piece => `read ${piece}`)))
  const { compressed, used } = await site.api.call('volume.show', { params: { name: 'copy' } })
  assert.ok(compressed && used! < 32 * 2 ** 20, `it uses ${used} bytes`)
})

test.run()
