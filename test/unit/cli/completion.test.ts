// Tests what `shoal __complete` offers. test/e2e/cluster/deb.long.test.ts runs it from each shell.
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import { complete } from '../../../src/cli/completion.ts'
import { loadCommands } from '../../../src/cli/main.ts'
import { packageRoot } from '../../../src/common/version.ts'

test('commands, flags and choices are completed, also without a daemon', async () => {
  process.env.SHOAL_SERVER = 'unix:/nowhere'
  const config = await loadCommands(packageRoot, 'source')
  const offered = async (line: string) =>
    (await complete(config, line.split(' '))).map(([word]) => word).join(' ')
  assert.is(await offered('vol'), 'volume')
  assert.is(await offered('token '), 'create list renew revoke')
  assert.is(await offered('token create x --ro'), '--role')
  assert.is(await offered('token create x --role '), 'mirror viewer operator admin')
  assert.is(await offered('peer maintenance --json --peer p2 p1 o'), 'on off')
  assert.is(await offered('volume create '), '')
  assert.is(await offered('attach '), '')
})

test.run()
