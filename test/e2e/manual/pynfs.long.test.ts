// Runs the NFS 4.1 suite of pynfs against a share under a real daemon. No package registry has pynfs, so
// SHOAL_PYNFS must name a directory in which it is ready to run. The list below is for its master branch
// of 8 April 2025.
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { skipExitCode } from '../../../scripts/testing/uvu-file.ts'
import { before } from '../../helpers/before.ts'
import { runShoal } from '../../helpers/run-shoal.ts'
import { type ExpectedFailures, surprises } from '../../helpers/shares/expected-failures.ts'
import { isolate, ShareHost } from '../../helpers/shares/share-host.ts'

const expected: ExpectedFailures = {
  'Shares grant no delegations.': [1, 2, 3, 5, 6, 7, 8, 23, 24, 25].map(n => `DELEG${n}`),
  'NFS-Ganesha 4.3 reports the long name in a request before the size of the request.': ['SEQ6'],
}
/** This guards against a run in which most cases are skipped. */
const casesMin = 183

const pynfs = process.env.SHOAL_PYNFS
if (!pynfs) {
  console.log('set SHOAL_PYNFS to the directory of pynfs')
  process.exit(skipExitCode)
}
isolate()
const test = suite('pynfs')
const host = new ShareHost()

before(test, () => host.up())
test.after(() => host.down())

test('only the expected cases fail', async () => {
  // The suite creates device nodes, which only root may do.
  const address = await host.create('docs', '--nfs --size 128MiB --no-root-squash')
  const options = ['--minorversion=1', '--maketree', '--rundeps', '--secure']
  process.chdir(join(pynfs, 'nfs4.1'))
  const { stdout, stderr } = await runShoal(
    ['testserver.py', `${address}:/docs`, ...options, 'all'],
    {
      program: 'python3',
      limitMs: 1_800_000,
    },
  )
  assert.match(stdout, 'Of those: 0 Skipped', `${stdout}${stderr}`)
  const verdicts = [...stdout.matchAll(/^(\w+) +st_\S+ *: ([A-Z]+)$/gm)]
  const results = new Map(verdicts.map(([, code, verdict]) => [code!, verdict === 'PASS']))
  assert.equal(surprises(results, expected), [])
  assert.ok(results.size >= casesMin)
})

test.run()
