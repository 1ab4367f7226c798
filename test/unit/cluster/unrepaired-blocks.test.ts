// Tests that corrupt blocks which remain after a scrub keep the cluster from being healthy.
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import { statusOf } from '../../helpers/fixtures/status-fixture.ts'

function found(scrub: number, disk: number, postponed: number) {
  const result = { blocks: 9, bad: postponed, repaired: 0, lost: 0, postponed, metadata: 0 }
  return { scrub, disk, result, is_superseded: false }
}

/** Each argument lists the results of one scrub of the volume. */
function afterScrubs(...scrubs: ReturnType<typeof found>[][]) {
  const record = { volume: 1, requested_ms: 0, newest_disk: 3, is_complete: true }
  return statusOf(state => {
    state.scrubs = scrubs.map((results, id) => ({ ...record, id, results }))
  })
}

test('a volume is reported until its result is superseded', () => {
  const first = [found(1, 1, 0), found(1, 2, 4492)]
  const { health, reasons } = afterScrubs(first, [found(2, 1, 0)])
  assert.is(health, 'warn')
  assert.match(reasons[0]!.message, /^volume db has 4492 corrupt blocks .* on disk 2$/)
  assert.is(afterScrubs(first.map(one => ({ ...one, is_superseded: true }))).health, 'ok')
})

test('a disk is reported until its next check', () => {
  const afterChecks = (...checks: ReturnType<typeof found>[]) =>
    statusOf(state => {
      state.disk_checks = checks
    })
  const { reasons } = afterChecks(found(0, 2, 1), found(0, 1, 0))
  assert.match(reasons[0]!.next, 'on p2: shoal disk scrub 2 --wait')
  assert.is(afterChecks(found(0, 2, 1), found(2 ** 48, 2, 0)).health, 'ok')
})

test.run()
