// Tests what a verification that is under way keeps when its backup target is added again.
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { type RemoteFixture, startRemoteApi } from '../../helpers/fixtures/remote-fixture.ts'

const test = suite('a replaced backup target')
const [first, second] = [1, 2].map(() => mkdtempSync(join(tmpdir(), 'shoal-target-')))
let fixture: RemoteFixture

before(test, async () => {
  fixture = await startRemoteApi(threePeers(), 1)
})
test.after(async () => {
  await fixture.close()
  for (const dir of [first, second]) rmSync(dir!, { recursive: true })
})

function addTarget(dir: string, replace: boolean) {
  const server = { endpoint: null, region: null, ca: null }
  const access = { ...server, access_key_id: null, secret_access_key: null }
  const body = { ...access, name: 'nas', url: `file://${dir}`, key: null, encrypt: false, replace }
  return fixture.api.call('backup_target.add', { body })
}

test('a verification continues in the same place, and starts over in another', async () => {
  const verification = () => fixture.data.state!.sites.verifications[0]!
  await addTarget(first!, false)
  verification().position = 'parts/m'
  await addTarget(first!, true)
  assert.is(verification().position, 'parts/m')
  await addTarget(second!, true)
  assert.is(verification().position, '')
})

test.run()
