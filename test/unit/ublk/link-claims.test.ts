// Runs bin/link-claims as udev and the daemon do, and checks which volume gets a link that several claim.
// test/vm/closed-by-default.long.test.ts runs it under the real udev.
import { execFileSync } from 'node:child_process'
import { existsSync, mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { VolumeRecord } from '../../../src/data/state.ts'
import { LinkClaims } from '../../../src/ublk/link-claims.ts'
import { emptyState, makeVolume } from '../../helpers/fixtures/cluster-fixture.ts'

type Properties = Record<string, string>

const test = suite('claims to the links in /dev/disk')
const [older, origin, younger, clone] = [1, 2, 3, 4]
const fileSystem = { ID_FS_USAGE: 'filesystem', ID_FS_UUID_ENC: 'a', ID_FS_LABEL_ENC: 'my\\x20db' }
let dir: string
let claims: LinkClaims
let volumes: VolumeRecord[]

test.before.each(() => {
  dir = mkdtempSync(join(tmpdir(), 'shoal-claims-'))
  claims = new LinkClaims(dir, join(dir, 'sys'))
  volumes = [older, origin, younger, clone].map(id => ({
    ...makeVolume(id, `v${id}`),
    lineage: id,
  }))
  volumes[clone - 1]!.lineage = origin
  mkdirSync(join(dir, 'run'))
  for (const { id } of volumes) mkdirSync(join(dir, `sys/ublkb${id}`), { recursive: true })
})
test.after.each(() => rmSync(dir, { recursive: true }))

function attachOnly(...ids: number[]): Promise<void> {
  const claimants = volumes
    .filter(volume => ids.includes(volume.id))
    .map(volume => ({ volume, device: `/dev/ublkb${volume.id}` }))
  return claims.update({ ...emptyState(), volumes }, claimants)
}

function parse(text: string): Properties {
  return Object.fromEntries(text.match(/.+/g)?.map(line => line.split('=')) ?? [])
}

/** Handles an event of a volume's device, and returns the properties that udev imports. */
function probe(id: number, found: Properties): Properties {
  const env = { ...parse(claims.propertiesOf(id)), ...found }
  const args = [env.SHOAL_CLAIMS_PROGRAM!, env.SHOAL_PEER_DIR!]
  return parse(execFileSync('/bin/sh', args, { env, encoding: 'utf8' }))
}

/** Like `probe`, for a device that was empty when it was attached. */
const write = (id: number, found: Properties) => probe(id, { ...probe(id, {}), ...found })

/** Returns the volumes that get the link of the UUID. */
const owners = (...ids: number[]) =>
  ids.filter(id => !probe(id, fileSystem).SHOAL_YIELDS?.includes('by-uuid/'))

/** Returns the devices that were sent an event since the last call. */
function takeEvents(): string[] {
  const file = (device: string) => join(dir, 'sys', device, 'uevent')
  const devices = readdirSync(join(dir, 'sys')).filter(device => existsSync(file(device)))
  for (const device of devices) rmSync(file(device))
  return devices
}

for (const order of [
  [origin, younger, clone],
  [younger, origin, clone],
  [younger, clone, origin],
]) {
  test(`the oldest volume gets the link if they appear in the order ${order}`, async () => {
    await attachOnly(...order)
    for (const id of order) probe(id, fileSystem)
    assert.equal(takeEvents(), order[0] === origin ? [] : [`ublkb${order[0]}`])
    assert.equal(owners(...order), [origin])
    assert.equal(takeEvents(), [])
  })
}

test('a copy in an older volume yields, also if it is the first device after a boot', async () => {
  await attachOnly(older, origin)
  write(origin, fileSystem)
  assert.ok(write(older, fileSystem).SHOAL_YIELDS)
  rmSync(join(dir, 'run/link-claims.lock'))
  claims = new LinkClaims(dir, join(dir, 'sys'))
  await attachOnly(older, origin)
  assert.equal(owners(older, origin), [origin])
})

test('a clone gets no link before its origin has been probed for the first time', async () => {
  await attachOnly(origin, clone)
  assert.equal(owners(clone), [])
  probe(origin, { ...fileSystem, ID_FS_UUID_ENC: 'b' })
  assert.equal([takeEvents(), owners(clone)], [['ublkb4'], [clone]])
})

test('an origin whose write udev has missed still precedes its clone', async () => {
  await attachOnly(origin, younger, clone)
  const empty = probe(origin, {})
  assert.equal(owners(clone), [clone])
  probe(origin, { ...empty, ...fileSystem })
  write(younger, fileSystem)
  assert.equal(owners(origin, younger, clone), [origin])
})

test('the link passes on while the origin is detached or wiped', async () => {
  await attachOnly(origin, younger, clone)
  owners(origin, younger, clone)
  await attachOnly(younger, clone)
  assert.equal([takeEvents(), owners(younger, clone)], [['ublkb3'], [younger]])
  await attachOnly(origin, younger, clone)
  assert.equal([takeEvents(), owners(origin, younger, clone)], [['ublkb2', 'ublkb3'], [origin]])
  probe(origin, {})
  assert.equal([takeEvents(), owners(younger, clone)], [['ublkb3'], [younger]])
})

test('a copy with a new UUID yields only the label', async () => {
  await attachOnly(origin, clone)
  owners(origin, clone)
  assert.is(write(clone, { ...fileSystem, ID_FS_UUID_ENC: 'b' }).SHOAL_YIELDS, 'by-label/')
})

test('the partitions of a copy yield, until those of the origin are replaced', async () => {
  const [table, partition] = [{ ID_PART_TABLE_UUID: 't' }, { PARTN: '1', ID_PART_ENTRY_UUID: 'p' }]
  await attachOnly(older, origin)
  mkdirSync(join(dir, 'sys/ublkb1p1'))
  probe(origin, table)
  probe(origin, partition)
  const inherited = { SHOAL_REPARTITIONED: write(older, table).SHOAL_REPARTITIONED! }
  assert.is(probe(older, { ...inherited, ...partition }).SHOAL_YIELDS, 'by-partuuid/')
  probe(origin, { ID_PART_TABLE_UUID: 'u' })
  assert.equal([takeEvents(), probe(older, partition).SHOAL_YIELDS], [['ublkb1p1'], undefined])
})

test('the claims of a deleted volume are removed', async () => {
  await attachOnly(origin, clone)
  for (const id of [origin, clone]) probe(id, { ...fileSystem, ID_FS_LABEL_ENC: '' })
  volumes = volumes.filter(one => one.id !== origin)
  await attachOnly(clone)
  const lines = readFileSync(join(dir, 'link-claims'), 'utf8').match(/.+/g)!
  assert.equal(lines.sort(), ['by-uuid/a 4 0 1', 'probed/4 4 0 1'])
})

test.run()
