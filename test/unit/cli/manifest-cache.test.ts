// Loads the commands of a small checkout through the cache of its manifest.
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { loadCheckout } from '../../../src/cli/manifest-cache.ts'

const test = suite('manifest cache')
const root = mkdtempSync(join(tmpdir(), 'shoal-checkout-'))
process.env.XDG_CACHE_HOME = join(root, 'cache')
test.after(() => rmSync(root, { recursive: true }))

test('a command still loads after only the version has changed', async () => {
  mkdirSync(join(root, 'src/commands'), { recursive: true })
  writeFileSync(join(root, 'src/commands/hello.mjs'), 'export default class { static run() {} }')
  for (const version of ['1.0.0', '1.0.0', '1.0.1']) {
    const pjson = { name: 'shoal', version, type: 'module', oclif: {} }
    writeFileSync(join(root, 'package.json'), JSON.stringify(pjson))
    const config = await loadCheckout(root, pjson)
    assert.ok(await config.findCommand('hello')?.load(), version)
  }
})

test.run()
