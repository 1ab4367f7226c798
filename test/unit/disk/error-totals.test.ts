// Tests that the errors of a disk add up across the openings of its store.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { setDisk } from '../../../src/data/command.ts'
import type { LocalDisk } from '../../../src/data/protocol.ts'
import { planErrorTotals } from '../../../src/disk/error-totals.ts'
import { startApi } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'

const test = suite('error totals')

test('a disk is drained for errors that no single opening has had, and only once', async () => {
  const { cluster, close } = await startApi(one =>
    Object.assign(one, { selfId: 1, state: threePeers() }),
  )
  const stateAfter = async (...counts: number[]) => {
    for (const read_errors of counts) {
      const local = [{ disk_id: 1, stats: { read_errors, bad_blocks: 0 } }] as LocalDisk[]
      await cluster.change(state => planErrorTotals(state, local))
    }
    return (await cluster.state(0)).disks[0]!.state
  }
  try {
    assert.is(await stateAfter(0, 50, 120, 120, 0, 80), 'in')
    assert.is(await stateAfter(81), 'draining')
    await cluster.change(() => setDisk(1, { state: 'in' }))
    assert.is(await stateAfter(81, 90), 'in')
  } finally {
    await close()
  }
})

test.run()
