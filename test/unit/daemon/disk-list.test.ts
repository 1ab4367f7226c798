// Tests the repair of a peer's list of disks.

import { mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { createLog, type Log } from '../../../src/common/log.ts'
import { seededRandom } from '../../../src/common/random.ts'
import { DiskListWatch, diskListFault } from '../../../src/daemon/directory/disk-list.ts'
import { DiskListRepair } from '../../../src/daemon/directory/disk-list-repair.ts'
import { preserveNewerFiles } from '../../../src/daemon/directory/newer-files.ts'
import type { DataPort } from '../../../src/data/client.ts'
import { ClusterPort } from '../../../src/data/cluster-port.ts'
import type { Command } from '../../../src/data/command.ts'
import { partsOf } from '../../helpers/fixtures/apply-command.ts'
import { addDisk, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { SteppedClock } from '../../helpers/fixtures/stepped-clock.ts'

const list = suite('disk list')

async function findingsOf(dir: string) {
  const watch = new DiskListWatch(dir)
  await watch.check()
  return watch.findings()
}
let dir: string
list.before.each(() => {
  dir = mkdtempSync(join(tmpdir(), 'shoal-list-'))
})
list.after.each(() => rmSync(dir, { recursive: true }))

const quiet = createLog('error')
const path = () => join(dir, 'disks.json')
const kept = () => readdirSync(dir).filter(name => name.startsWith('disks.json.damaged'))

/**
 * Sets up the third of three peers. It owns disks 3 and 4, and its data process has neither open.
 */
function thirdPeer() {
  const clock = new SteppedClock()
  const state = threePeers()
  addDisk(state, 3)
  const proposed: Command[] = []
  const propose = (batch: Command) => {
    for (const command of partsOf(batch)) {
      proposed.push(command)
      if (command.type === 'set_disk') state.disks[command.disk - 1]!.state = command.state!
    }
    return { outcome: { applied: {} } }
  }
  const answers: Record<string, (params: { command: Command }) => unknown> = {
    propose: params => propose(params.command),
    'disk.list': () => [],
    'state.get': () => structuredClone(state),
  }
  const data = {
    request: async (method: string, params: { command: Command }) => answers[method]!(params),
  }
  const cluster = new ClusterPort(data as unknown as DataPort, { clock, random: seededRandom(1) })
  const repair = new DiskListRepair({ dir, cluster, clock, log: quiet })
  const codes = () => proposed.map(one => (one.type === 'record_event' ? one.code : one.type))
  return { run: () => repair.run(3), codes }
}

const corruptContents = [
  '',
  '\0\0\0\0',
  '{"version":1,"dis',
  '{"version":1}',
  '[]',
  'null',
  '{"version":1,"disks":[{"disk_id":3}]}',
  '{"version":1,"disks":[{"disk_id":3,"path":"/a","size":5}]}',
]

list('a corrupt list is preserved and rebuilt from the cluster state', async () => {
  for (const [at, contents] of corruptContents.entries()) {
    writeFileSync(path(), contents)
    assert.is((await findingsOf(dir))[0]?.health, 'error', contents)
    const { run, codes } = thirdPeer()
    await run()
    assert.equal(codes(), ['disk_list_unread', 'disk_list_made_anew'])
    assert.equal(JSON.parse(readFileSync(path(), 'utf8')), {
      version: 1,
      disks: [
        { disk_id: 3, path: '/srv/disk3' },
        { disk_id: 4, path: '/srv/disk4' },
      ],
    })
    assert.is(kept().length, 1, `round ${at}`)
    assert.is(readFileSync(join(dir, kept()[0]!), 'utf8'), contents)
    rmSync(join(dir, kept()[0]!))
    await run()
    assert.is(codes().length, 2, 'the fault is reported once')
  }
})

list('the disks are marked down while the list cannot be rebuilt', async () => {
  writeFileSync(path(), 'x')
  const obstacle = `${path()}.made`
  mkdirSync(obstacle)
  const { run, codes } = thirdPeer()
  const why = () => run().then(String, (error: NodeJS.ErrnoException) => error.code)
  assert.equal([await why(), await why()], ['EISDIR', 'EISDIR'])
  assert.equal(codes(), ['disk_list_unread', 'set_disk', 'set_disk'])
  assert.equal([kept(), readFileSync(path(), 'utf8')], [[], 'x'])
  rmSync(obstacle, { recursive: true })
  await run()
  assert.is(codes().at(-1), 'disk_list_made_anew')
})

list('a list of a newer version is left alone, and its disks are marked down', async () => {
  const newer = '{"version":2,"stores":[]}'
  writeFileSync(path(), newer)
  const { run, codes } = thirdPeer()
  await run()
  await run()
  assert.equal(codes(), ['disk_list_unread', 'set_disk', 'set_disk'])
  assert.is(readFileSync(path(), 'utf8'), newer)
  assert.equal(kept(), [])
  const [finding] = await findingsOf(dir)
  assert.match(finding!.message, `${path()}: it was written by a newer version`)
  assert.match(finding!.next, 'reinstall that version')
})

list('a valid or absent list causes no action', async () => {
  const { run, codes } = thirdPeer()
  await run()
  writeFileSync(path(), '{"version":1,"disks":[{"disk_id":3,"path":"/dev/sdb"}]}')
  assert.is(await diskListFault(dir), null)
  await run()
  assert.equal(codes(), [])
})

list('a replaceable file of a newer version is renamed, with one warning', async () => {
  const warnings: string[] = []
  const log = { warn: (_: object, text: string) => warnings.push(text) } as unknown as Log
  const scrubs = join(dir, 'scrubs.json')
  await preserveNewerFiles(dir, log)
  for (const text of ['{"version":1,"disks":[]}', 'x']) {
    writeFileSync(scrubs, text)
    await preserveNewerFiles(dir, log)
    assert.is(readFileSync(scrubs, 'utf8'), text, 'the file is left to the data process')
  }
  writeFileSync(scrubs, '{"version":2,"pools":[]}')
  await preserveNewerFiles(dir, log)
  await preserveNewerFiles(dir, log)
  assert.equal(readdirSync(dir), ['scrubs.json.v2'])
  assert.is(readFileSync(`${scrubs}.v2`, 'utf8'), '{"version":2,"pools":[]}')
  assert.is(warnings.length, 1)
  writeFileSync(join(dir, 'docker.json'), '{"version":3}')
  await preserveNewerFiles(dir, log)
  assert.equal(readdirSync(dir), ['docker.json.v3', 'scrubs.json.v2'])
})

list.run()
