// Checks the numbers of threads that a data process gets by default (docs/operating/hardware.md#cores).
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import { type ConfigOverrides, loadConfig } from '../../../src/common/config.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { dataConfig } from '../../../src/daemon/data-process/config.ts'

function threads(cores: number, flags: ConfigOverrides = {}): string {
  const config = dataConfig(loadConfig({ flags }), peerPaths('/srv/shoal'), cores)
  return `${config.io_threads}+${config.link_threads}`
}

test('the threads follow from the cores, unless they are set', () => {
  const defaults = [1, 5, 6, 15, 16, 32, 512].map(cores => threads(cores))
  assert.equal(defaults, ['1+0', '4+0', '4+2', '4+2', '4+3', '8+3', '64+3'])
  assert.is(threads(32, { 'data.link_threads': 0 }), '8+0')
  assert.is(threads(2, { 'data.io_threads': 1, 'data.link_threads': 2 }), '1+2')
})

test.run()
