// Runs the watchdog of an NVMe export. A FIFO stands for a device whose reads hang, and links in a
// temporary directory for those in configfs. test/vm/services has the kernel's target.
import { execFileSync } from 'node:child_process'
import { existsSync, mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { PortWatchdog } from '../../../src/services/failover/servers/port-watchdog.ts'
import { until } from '../../helpers/until.ts'

const test = suite('port watchdog')

test('the ports stay open while the device can be read, and are closed when it hangs', async () => {
  // Direct I/O does not work on every tmpfs.
  const runDir = mkdtempSync('/var/tmp/shoal-watchdog-')
  const [device, portsDir] = [join(runDir, 'device'), join(runDir, 'ports')]
  const linkOf = (nqn: string) => join(portsDir, '1000/subsystems', nqn)
  mkdirSync(linkOf(''), { recursive: true })
  for (const nqn of ['nqn.own', 'nqn.other']) symlinkSync(runDir, linkOf(nqn))
  writeFileSync(device, Buffer.alloc(4096))
  const init = { runDir, portsDir, logPath: join(runDir, 'log'), nqn: 'nqn.own', holdMs: 2_000 }
  const watchdog = new PortWatchdog(init)
  try {
    assert.equal([await watchdog.feed(device), await watchdog.feed(device)], [true, false])
    await until('a probe', () => existsSync(join(runDir, 'readable')))
    assert.ok(existsSync(linkOf('nqn.own')))
    rmSync(device)
    execFileSync('mkfifo', [device])
    await until('the closing of the port', () => !existsSync(linkOf('nqn.own')))
    assert.ok(existsSync(linkOf('nqn.other')))
    await until('the start of another watchdog', () => watchdog.feed(device))
  } finally {
    watchdog.stop()
    rmSync(runDir, { recursive: true })
  }
})

test.run()
