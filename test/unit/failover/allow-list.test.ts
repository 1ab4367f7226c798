// Tests which records a peer accepts under its list of allowed units and domains (rule W5).
import { chmodSync, chownSync, mkdtempSync, rmSync, truncateSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import {
  probeCommand,
  readAllowList,
  whyForbidden,
} from '../../../src/services/failover/workloads/allow-list.ts'
import { requireRoot } from '../../helpers/require-root.ts'

requireRoot('writing a file that belongs to root')
const test = suite('allow list')
const dir = mkdtempSync(join(tmpdir(), 'shoal-allow-'))
const path = join(dir, 'services.allow')

async function isAllowed(
  kind: 'unit' | 'domain',
  target: string,
  ...dirs: (string | null)[]
): Promise<boolean> {
  const volumes = dirs.map((dir, id) => ({ id, name: 'v', dir }))
  return (
    whyForbidden(
      { type: 'workload', name: 's', kind, target, volumes, address: null },
      await readAllowList(path),
    ) === null
  )
}

function reset(): void {
  rmSync(path, { force: true })
  writeFileSync(path, 'unit db.service /wal /data # ours\n\n# domain old\ndomain vm0\n', {
    mode: 0o644,
  })
}

test.after(() => rmSync(dir, { recursive: true }))

test('the kind, the name and all mount points must match a line', async () => {
  reset()
  assert.ok(await isAllowed('unit', 'db.service', '/data', '/wal', null))
  assert.ok(await isAllowed('domain', 'vm0', null))
  assert.not(await isAllowed('unit', 'vm0'))
  assert.not(await isAllowed('domain', 'old'))
  assert.not(await isAllowed('domain', 'vm0', '/etc'))
  assert.not(await isAllowed('unit', 'db.service', '/data'))
  assert.not(await isAllowed('unit', 'db.service /data', '/wal'))
})

test('a service has exactly the units of a line, and a probe is the rest of its line', async () => {
  writeFileSync(path, 'unit b.socket /data a.service\nprobe up test "#" = $X\n')
  const list = await readAllowList(path)
  const allows = (name: string, target: string, ...extra_units: string[]) => {
    const rest = { volumes: [{ id: 1, name: 'v', dir: '/data' }], address: null, extra_units }
    return whyForbidden({ type: 'workload', name, kind: 'unit', target, ...rest }, list) === null
  }
  assert.ok(allows('s', 'a.service', 'b.socket'))
  assert.not(allows('s', 'a.service'))
  assert.not(allows('s', 'a.service', 'b.socket', 'ssh.service'))
  assert.not(allows('../s', 'a.service', 'b.socket'))
  assert.equal([probeCommand('up', list), probeCommand('test', list)], ['test "#" = $X', undefined])
})

test('a list that is missing, writable by others or as large as a disk allows nothing', async () => {
  for (const spoil of [
    () => rmSync(path),
    () => chmodSync(path, 0o664),
    () => chownSync(path, 1, 0),
    () => truncateSync(path, 2 ** 20),
    () => chmodSync(dir, 0o777),
  ]) {
    reset()
    spoil()
    assert.not(await isAllowed('domain', 'vm0'), `${spoil}`)
  }
})

test.run()
