// Checks what a data process is told about its machine: the numbers of threads
// (docs/operating/hardware.md#cores), and whether its clock may stop.
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import { type ConfigOverrides, loadConfig } from '../../../src/common/config.ts'
import { detectHypervisor } from '../../../src/common/os/hypervisor.ts'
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

test('a volume may use half of the cores for its lanes, unless that is set', () => {
  const lanes = (cores: number, flags: ConfigOverrides = {}): number =>
    dataConfig(loadConfig({ flags }), peerPaths('/srv/shoal'), cores).lanes
  const defaults = [1, 2, 5, 16, 512].map(cores => lanes(cores))
  assert.equal(defaults, [0, 1, 2, 8, 16])
  assert.is(lanes(32, { 'data.lanes': 0 }), 0)
})

function mayClockStop(files: Record<string, string>, flags: ConfigOverrides = {}): boolean {
  const root = mkdtempSync(join(tmpdir(), 'shoal-machine-'))
  for (const [path, text] of Object.entries(files)) {
    mkdirSync(dirname(join(root, path)), { recursive: true })
    writeFileSync(join(root, path), text)
  }
  const hypervisor = detectHypervisor(root)
  rmSync(root, { recursive: true })
  return dataConfig(loadConfig({ flags }), peerPaths('/srv/shoal'), 2, hypervisor).clock_may_stop
}

test('the clock of a virtual machine may stop, unless the operator trusts it', () => {
  const x86 = { 'proc/cpuinfo': 'flags\t: fpu hypervisor lahf_lm\n' }
  assert.ok(mayClockStop(x86))
  assert.ok(mayClockStop({ 'sys/class/dmi/id/sys_vendor': 'QEMU\n' }))
  assert.ok(mayClockStop({ 'proc/device-tree/compatible': 'linux,dummy-virt\0' }))
  assert.not(mayClockStop(x86, { 'data.trust_clock': true }))
  const physical = { 'proc/cpuinfo': 'flags\t: fpu vmx\n', 'sys/class/dmi/id/sys_vendor': 'Dell\n' }
  assert.not(mayClockStop(physical))
})

test.run()
