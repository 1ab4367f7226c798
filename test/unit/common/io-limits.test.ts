// Tests the text forms of I/O limits.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { formatLimits } from '../../../src/common/io-limits.ts'
import { parseSettings } from '../../../src/common/settings/table.ts'
import { volumeSettings } from '../../../src/common/settings/volume.ts'

const limits = suite('I/O limits')
const parseLimits = (options: Record<string, string>) => parseSettings(volumeSettings, options)

limits('only the named limits change', () => {
  assert.equal(parseLimits({}), {})
  assert.equal(parseLimits({ 'iops-max': 'none' }), { iops_max: null })
  assert.equal(parseLimits({ 'bandwidth-max': '2MiB/s' }), { bandwidth_max: 2 ** 21 })
})

limits('zero is refused, with the way to remove a limit', () => {
  for (const text of ['0', '', '-1', '1.5', '5k'])
    assert.throws(() => parseLimits({ 'iops-max': text }), /invalid iops-max/)
  assert.throws(() => parseLimits({ 'bandwidth-max': '0' }), /invalid bandwidth-max/)
})

limits('missing limits are not shown', () => {
  assert.is(formatLimits({ iops_max: 5, bandwidth_max: null }), '5 IOPS')
  assert.is(formatLimits({ iops_max: null, bandwidth_max: null }), '')
})

limits.run()
