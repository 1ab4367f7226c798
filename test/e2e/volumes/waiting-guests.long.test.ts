// Real QEMU machines on vhost-user meet a full pool, share a snapshot, and use a restored volume.
import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { createVolume } from '../../helpers/cluster/api.ts'
import { MiB, SmallPool } from '../../helpers/cluster/small-pool.ts'
import { QtestMachine } from '../../helpers/platforms/qtest-machine.ts'

const test = suite('guests on vhost-user')
const pool = new SmallPool()
const machines: QtestMachine[] = []
before(test, () => pool.up(64))
test.after(async () => {
  await Promise.all(machines.map(one => one.kill()))
  await pool.down()
})

const shoal = (line: string) => pool.demo.json('p1', ...line.split(' '))

async function startOn(volume: string): Promise<QtestMachine> {
  const { uri } = await pool
    .api('p2')
    .call('export.create', { body: { volume, kind: 'vhost-user' } })
  machines.push(await QtestMachine.start(pool.demo.dir, 'guest', uri))
  return machines.at(-1)!
}

/** Waits until a peer other than that of the machines names exactly these volumes. */
function untilWaiting(names: string | undefined): Promise<void> {
  return pool.until(`the status names ${names}`, async () => {
    const { reasons } = await pool.api('p3').call('status.show')
    return reasons.find(one => one.code === 'writes_waiting')?.message.split(' to ')[1] === names
  })
}

test('a restored volume has the serial number of the original', async () => {
  await createVolume(pool.api(), 'original', MiB)
  const serial = await (await startOn('original')).serial()
  assert.match(serial, /^shoal-\d+$/)
  mkdirSync(join(pool.demo.dir, 'nas'))
  await shoal(`backup target add nas file://${pool.demo.dir}/nas --no-encrypt`)
  await shoal('backup create original --to nas --wait')
  await shoal('backup restore nas/original restored --with-settings --wait')
  assert.is(await (await startOn('restored')).serial(), serial)
})

test('two machines on one peer have the same snapshot, which neither can write', async () => {
  await pool.take('original@base')
  const [first, second] = [await startOn('original@base'), await startOn('original@base')]
  assert.is(await second.serial(), await first.serial())
  assert.equal([await first.write(1), await second.write(1)], [false, false])
})

test('a write waits while the pool is full, until there is space or its export is deleted', async () => {
  for (const name of ['patient', 'released']) await createVolume(pool.api(), name, MiB)
  const [patient, released] = [await startOn('patient'), await startOn('released')]
  for (const machine of [patient, released]) assert.ok(await machine.write(1))
  // After a snapshot, an overwrite needs space too.
  await pool.take('patient@before', 'released@before')
  await pool.fillUp()
  // A fold frees a few blocks.
  await pool.demo.waitForFold()
  await pool.fillUp()
  for (const machine of [patient, released]) await machine.submit(2)
  await untilWaiting('patient, released')
  await pool.demo.json('p2', 'export', 'delete', 'released', '--force')
  assert.not(await released.completion())
  await untilWaiting('patient')
  assert.is(await patient.outcome(), undefined)
  await pool.free()
  assert.ok(await patient.completion())
  await untilWaiting(undefined)
  const volume = await pool.open('patient', 'p2')
  assert.equal(await volume.read(0, 4096), Buffer.alloc(4096, 2))
  await volume.close()
})

test.run()
