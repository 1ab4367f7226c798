// Tests disk health, from the output of smartctl to the status and the automatic drain. The files in
// smartctl/ were recorded with smartctl 7.3 from QEMU's emulated drives. Those never wear or sleep,
// so such cases change single fields of a recording.
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { pino } from 'pino'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { type DiskHealth, unknownHealth } from '../../../src/common/disk-health.ts'
import { DiskHealthMonitor } from '../../../src/disk/health-monitor.ts'
import { parseSmart, readSmart, type SmartReading } from '../../../src/disk/smartctl.ts'
import { startApi } from '../../helpers/fixtures/api-fixture.ts'
import { overflowEventLog } from '../../helpers/fixtures/apply-command.ts'
import { addDisk, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { statusOf } from '../../helpers/fixtures/status-fixture.ts'
import { SteppedClock } from '../../helpers/fixtures/stepped-clock.ts'

const test = suite('disk health')
const log = pino({ level: 'silent' })

function recorded(name: string, ...changes: [string, string][]): SmartReading {
  const text = readFileSync(join(import.meta.dirname, 'smartctl', `${name}.txt`), 'utf8')
  return parseSmart(changes.reduce((changed, [from, to]) => changed.replace(from, to), text))
}

function healthOf(reading: SmartReading): DiskHealth {
  if (reading === 'asleep') throw new Error('the drive is asleep')
  return reading.health
}

test('NVMe, SATA and SCSI reports are reduced to the same figures', () => {
  const figures = (reading: SmartReading) => Object.values(healthOf(reading))
  assert.equal(figures(recorded('nvme')), ['ok', 0, null, 50, 0, 0])
  assert.equal(figures(recorded('sata')), ['ok', null, null, 31, 0, 1])
  assert.is(healthOf(recorded('nvme-failing')).verdict, 'failing')
  assert.is(healthOf(recorded('nvme-hot')).verdict, 'too_hot')
  const spent = recorded(
    'nvme',
    ['"available_spare_threshold":0', '"available_spare_threshold":10'],
    ['"percentage_used":0', '"percentage_used":104'],
  )
  assert.equal(figures(spent), ['ok', 104, 0, 50, 0, 0])
  const ssd = recorded(
    'sata',
    ['"Start_Stop_Count","value":100', '"Wear_Leveling_Count","value":17'],
    ['"Spin_Up_Time"', '"Current_Pending_Sector"'],
    ['"passed":true', '"passed":false'],
  )
  assert.equal(figures(ssd), ['failing', 83, null, 31, 16, 1])
  const defects = '"smart_status":{"passed":true},"scsi_grown_defect_list":3,"rotation_rate"'
  assert.equal(figures(recorded('scsi', ['"rotation_rate"', defects])), [
    'ok',
    null,
    null,
    null,
    3,
    null,
  ])
})

test('missing data is unknown, and a sleeping drive is recognized', async () => {
  const readings = [recorded('scsi'), recorded('virtio'), parseSmart(''), parseSmart('null')]
  for (const reading of [...readings, await readSmart(import.meta.filename)])
    assert.equal(healthOf(reading), unknownHealth)
  assert.is(recorded('virtio', ['"exit_status":1', '"exit_status":3']), 'asleep')
})

test('the status warns from 80 % wear, with the projected end', () => {
  const reasons = (health: Partial<DiskHealth>) => {
    const disks = new Map([[2, { ...unknownHealth, ...health }]])
    return statusOf(() => undefined, { smart: { disks, nowMs: Date.UTC(2030, 0, 1) } }).reasons
  }
  assert.equal(reasons({ wear_percent: 79, media_errors: 4 }), reasons({}))
  const [worn] = reasons({ wear_percent: 80, power_on_hours: 4 * 365 * 24 })
  assert.is(worn!.code, 'disk_worn')
  assert.match(worn!.message, /^disk 2 .* 80 % .* around 2031-01-01$/)
  assert.match(reasons({ wear_percent: 120, power_on_hours: 9 })[0]!.message, /endurance$/)
  assert.is(reasons({ verdict: 'failing' })[0]!.code, 'disk_failing')
})

test('a failing disk is drained once, although another drive hangs', async () => {
  const state = threePeers()
  const [spare, hung] = [addDisk(state, 1), addDisk(state, 1)]
  const fixture = await startApi(data => Object.assign(data, { state, selfId: 1 }))
  const setState = (disk: number, to: 'in' | 'draining') =>
    fixture.services.placement.change({ type: 'disk_state', disk, state: to })
  const clock = new SteppedClock()
  const reads: string[] = []
  let first = recorded('nvme-failing')
  const read = async (path: string) => {
    reads.push(path)
    if (path.endsWith(`${hung}`)) await new Promise(() => undefined)
    return path.endsWith(`${spare}`) ? recorded('nvme-hot') : first
  }
  const init = { cluster: fixture.cluster, clock, intervalMs: 100, read }
  const start = () => new DiskHealthMonitor({ ...init, drain: disk => setState(disk, 'draining') })
  const states = () => state.disks.filter(disk => disk.peer === 1).map(disk => disk.state)
  try {
    const monitor = start()
    void monitor.check(log)
    while (state.faults.failing_disks.length === 0) await fixture.api.call('disk.list')
    assert.is(state.events.at(-1)?.code, 'disk_failing')
    assert.equal(states(), ['draining', 'in', 'in'])
    await setState(1, 'in')
    for (first of ['asleep', recorded('virtio')] as const) {
      await clock.pass(100)
      await monitor.check(log)
      assert.is(new Map(monitor.readings()).get(1)!.verdict, 'failing')
    }
    assert.is(reads.filter(path => path.endsWith(`${hung}`)).length, 1)
    await fixture.mutate(() => state.disks.pop())
    await fixture.mutate(() => overflowEventLog(state))
    first = recorded('nvme-failing')
    await start().check(log)
    assert.equal(states(), ['in', 'in'], 'the undrain survives a restart and a full event log')
  } finally {
    await fixture.close()
  }
})

test.run()
