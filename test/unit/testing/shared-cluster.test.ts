// Tests which test files the runner gives the same cluster.
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import { failedOne } from '../../../scripts/testing/result.ts'
import { runOnSharedCluster } from '../../../scripts/testing/shared-cluster.ts'

test('files share a directory until one of them fails, and none is left', async () => {
  const dirs: string[] = []
  const root = join(import.meta.dirname, '../../..')
  const results = runOnSharedCluster(root, [0, 1, 0, 0], async (failed, prefix) => {
    dirs.push(prefix[1]!.split('=')[1]!)
    assert.ok(existsSync(dirs.at(-1)!))
    return { ...failedOne('file', { ms: 0, cpuMs: 0 }, ''), failed }
  })
  const failures = []
  for await (const { failed } of results) failures.push(failed)
  assert.equal(failures, [0, 1, 0, 0])
  assert.equal(
    dirs.map(dir => dirs.indexOf(dir)),
    [0, 0, 2, 2],
  )
  assert.equal(dirs.filter(existsSync), [])
})

test.run()
