// A daemon must exit promptly once it has shut down. A leftover timer or open handle would keep the
// process alive; a library's timer once did so for up to 5 s.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import { expectCleanShutdown } from '../../helpers/scenarios/daemon-shutdown.ts'

const test = suite('daemon shutdown')
const demo = new DemoCluster()
before(test, () => demo.up())
test.after(() => demo.down())

for (const signal of ['SIGTERM', 'SIGINT'] as const) {
  test(`after ${signal}, the process exits within a second of its shutdown`, async () => {
    const exitMs = await expectCleanShutdown(demo, signal)
    assert.ok(exitMs < 1_000, `the exit took ${exitMs} ms`)
  })
}

test.run()
