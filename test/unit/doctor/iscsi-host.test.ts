// Tests the checks for iSCSI hosts on a directory tree. The multipath test runs them on a real host.
import { mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { packageRoot } from '../../../src/common/version.ts'
import { runIscsiHostChecks } from '../../../src/services/doctor/iscsi-host.ts'

const test = suite('doctor for iSCSI hosts')
const root = mkdtempSync(join(tmpdir(), 'shoal-doctor-'))
test.after(() => rmSync(root, { recursive: true }))

function put(path: string, text = ''): void {
  mkdirSync(dirname(join(root, path)), { recursive: true })
  writeFileSync(join(root, path), text)
}

function problems(): string {
  const failed = runIscsiHostChecks(root, '6.12').filter(one => one.result !== 'ok')
  return failed.map(one => `${one.message}; ${one.next}`).join('\n')
}

test('missing programs, modules and settings are named, and so is an unsafe timeout', () => {
  for (const name of ['iscsiadm', 'iscsid']) put(`usr/sbin/${name}`)
  put(
    'lib/modules/6.12/modules.dep',
    'a/iscsi_tcp.ko.xz:\nb/dm-multipath.ko:\nb/dm-service-time.ko:',
  )
  assert.match(problems(), /multipath, multipathd; .*install multipath-tools\n.*: scsi_dh_alua;/)
  assert.match(problems(), /no settings for Shoal/)
  for (const path of ['sbin/multipath', 'sbin/multipathd', 'sys/module/scsi_dh_alua']) put(path)
  const shipped = readFileSync(join(packageRoot, 'packaging/multipath/shoal.conf'), 'utf8')
  put('etc/multipath/conf.d/shoal.conf', shipped.replace('recheck_wwid yes', ''))
  assert.match(problems(), /lacks recheck_wwid/)
  put('etc/multipath/conf.d/shoal.conf', shipped)
  put('sys/devices/host2/session7/block/sdb/device/vendor', 'SHOAL   \n')
  mkdirSync(join(root, 'sys/block'))
  symlinkSync('../devices/host2/session7/block/sdb', join(root, 'sys/block/sdb'))
  put('sys/class/iscsi_session/session7/recovery_tmo', '5\n')
  assert.is(problems(), '')
  put('sys/class/iscsi_session/session7/recovery_tmo', '4\n')
  assert.match(problems(), /^sdb fail over in less than 5 s/)
})

test.run()
