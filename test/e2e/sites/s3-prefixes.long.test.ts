// Backs up to a real MinIO below a prefix with every character that Shoal accepts. Each must be signed as the
// server encodes it.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { BucketSite } from '../../helpers/cluster/bucket-site.ts'

const test = suite('prefixes in a bucket')
const site = new BucketSite()
before(test, () => site.start())
test.after(() => site.stop())

test('a prefix may have the characters of a mail address or of an IAM name', async () => {
  const prefix = 'home/ops+db@example.com/site=a,b~1'
  await site.store.createBucket('odd')
  await site.addTarget('odd', `odd/${prefix}`, site.store.flags)
  await site.run('volume create db --size 8MiB')
  await site.run('backup create db --to odd --wait')
  await site.run('backup verify odd/db --restore')
  const keys = await site.store.keys('odd')
  assert.ok(keys.length > 1 && keys.every(key => key.startsWith(`${prefix}/shoal/`)), `${keys}`)
})

test.run()
