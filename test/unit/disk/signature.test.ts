// Other tools must not take a disk that holds a store for an empty one.
import { copyFileSync, mkdtempSync, rmSync, truncateSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { probe } from '../../../src/filesystems/file-systems.ts'

const signature = suite('disk signature')

signature('blkid reports a disk that starts with a superblock as used', async () => {
  const dir = mkdtempSync(join(tmpdir(), 'shoal-signature-'))
  try {
    const disk = join(dir, 'disk')
    copyFileSync(join(import.meta.dirname, '../../golden/store-superblock.bin'), disk)
    truncateSync(disk, 8 << 20)
    assert.is((await probe(disk))?.type, 'PMBR')
  } finally {
    rmSync(dir, { recursive: true })
  }
})

signature.run()
