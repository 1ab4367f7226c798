// Tests recursive directory creation.
import { rejects } from 'node:assert/strict'
import { mkdtempSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { makeDir } from '../../../src/common/os/make-dir.ts'

const directories = suite('make directory')
const base = mkdtempSync(join(tmpdir(), 'shoal-make-dir-'))

directories('creates missing parents and leaves an existing directory unchanged', async () => {
  const path = join(base, 'a/b/c')
  await makeDir(path, 0o711)
  await makeDir(path, 0o700)
  for (const one of [path, join(base, 'a')]) assert.is(statSync(one).mode & 0o777, 0o711)
})

directories('a file in the way is an error', async () => {
  writeFileSync(join(base, 'file'), '')
  await rejects(makeDir(join(base, 'file')), /EEXIST/)
  await rejects(makeDir(join(base, 'file/below')), /ENOTDIR/)
})

directories('fails instead of looping where the kernel refuses to create directories', async () => {
  await rejects(makeDir('/proc/shoal/below'), /ENOENT/)
})

directories.after(() => rmSync(base, { recursive: true }))
directories.run()
