// Tests that no request formats a medium whose data lies between its ends, and that what Shoal itself has
// left on a medium needs no `--wipe`. The data process double reports every medium as blank.
import { execFileSync } from 'node:child_process'
import { closeSync, ftruncateSync, openSync, writeSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { formatForecast } from '../../../src/cli/format/placement.ts'
import { describeData, searchContents } from '../../../src/disk/contents.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'

const test = suite('contents of a medium')
const MiB = 2 ** 20
/** The size that the double reports. */
const size = 2 ** 31
const vmfs: Piece = [MiB, Buffer.from('0dd001c003', 'hex')]
let fixture: ApiFixture
let count = 0

type Piece = [offset: number, bytes: Buffer]

test.before(async () => {
  fixture = await startApi(data => {
    data.state = threePeers()
    data.selfId = 1
  })
})
test.after(() => fixture.close())

function write(path: string, ...pieces: Piece[]): string {
  closeSync(openSync(path, 'a'))
  const file = openSync(path, 'r+')
  ftruncateSync(file, size)
  for (const [position, bytes] of pieces) writeSync(file, bytes, 0, bytes.length, position)
  closeSync(file)
  return path
}

const medium = (...pieces: Piece[]) => write(join(fixture.dir, `medium-${count++}`), ...pieces)
const dataOn = async (path: string) => describeData(await searchContents(path, size))
const addDisk = (fields: { path: string; log?: string; size?: number; wipe?: boolean }) =>
  fixture.api.call('disk.add', { body: { size: null, class: null, wipe: false, ...fields } })

/** The requests that format the medium at a path. */
const requests: Record<string, (path: string) => Promise<unknown>> = {
  'a disk': path => addDisk({ path }),
  'a log device': log => addDisk({ path: join(fixture.dir, 'new'), size, log }),
  'a cache': path => fixture.api.call('cache.add', { body: { path, size: null, wipe: false } }),
  'the first disk of a cluster': path => fixture.services.disks.checks.checkNew(path, null),
}

for (const [role, request] of Object.entries(requests)) {
  test(`a VMFS datastore does not become ${role}`, async () => {
    const { message, why, next } = await failure(request(medium(vmfs)), 'refused')
    assert.match(`${message} ${why}`, 'it holds VMFS_volume_member')
    assert.match(next!, '--wipe')
  })
}

test('a VMFS datastore at the path of a failed disk is not formatted', async () => {
  const path = medium()
  await addDisk({ path })
  write(path, vmfs)
  fixture.data.localDisk = { state: 'failed' }
  await failure(addDisk({ path }), 'exists').finally(() => (fixture.data.localDisk = {}))
})

test('--wipe accepts any data', async () => {
  await addDisk({ path: medium(vmfs), wipe: true })
})

test('data without a signature is found anywhere, but that of a drive test is none', async () => {
  assert.match((await dataOn(medium([size - 40 * MiB, Buffer.alloc(9 * MiB, 1)])))!, 'data at byte')
  assert.is(
    await dataOn(medium([15 * MiB + 600, Buffer.from('x')])),
    `data at byte ${15 * MiB + 512}`,
  )
  const stamp = Buffer.alloc(512, 7)
  stamp.writeBigUInt64LE(BigInt(16 * MiB), 8)
  assert.is(await dataOn(medium([16 * MiB, stamp])), null)
})

test('a single byte is found anywhere in a file, whether that is sparse or preallocated', async () => {
  const byte: Piece = [1234 * MiB + 777_777, Buffer.from('x')]
  const found = `data at byte ${byte[0] - (byte[0] % 512)}`
  for (const request of Object.values(requests)) {
    const { message, why } = await failure(request(medium(byte)), 'refused')
    assert.match(`${message} ${why}`, found)
  }
  const allocated = medium([40 * MiB, Buffer.alloc(MiB)])
  execFileSync('fallocate', ['--offset', `${1200 * MiB}`, '--length', `${64 * MiB}`, allocated])
  assert.is(await dataOn(allocated), null)
  assert.is(await dataOn(write(allocated, byte)), found)
})

test('the dry run of --wipe names what each medium holds', async () => {
  const [path, log] = [medium(vmfs), medium()]
  const change = { type: 'disk_add_path', path, log, size: null, class: null, wipe: true } as const
  const body = { change, bytes_per_second: null }
  const text = formatForecast(await fixture.api.call('placement.plan', { body }))
  assert.match(text, `would destroy the contents of ${path}, which holds VMFS_volume_member`)
  assert.match(text, `would destroy the contents of ${log}, on which no data was found`)
})

test('a released disk and its log device are blank until something else writes to them', async () => {
  const { checks } = fixture.services.disks
  const label: Piece = [0, Buffer.from('SHOAL')]
  const log = medium(label, [2 * MiB, Buffer.from('log')])
  const disk = medium(label, [2048, Buffer.from(log)], [2 * MiB, Buffer.from('volume')])
  await checks.released.release(disk, async () => {
    for (const path of [disk, log]) write(path, [0, Buffer.alloc(4096)])
  })
  for (const path of [disk, log]) assert.is((await checks.search(path)).found, null)
  write(disk, [1234 * MiB + 777_777, Buffer.from('other')])
  assert.ok((await checks.search(disk)).found)

  const replaced = medium(vmfs)
  await checks.released.release(replaced, async () => undefined)
  assert.ok((await checks.search(replaced)).found)
})

test.run()
