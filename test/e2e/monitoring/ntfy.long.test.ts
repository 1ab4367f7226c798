// Delivers a long alert to a real ntfy on loopback, and reads what its subscribers get.
import { spawn } from 'node:child_process'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { findFreePorts } from '../../../src/clients/demo/free-port.ts'
import { systemRandom } from '../../../src/common/random.ts'
import { checkChannel, deliver } from '../../../src/services/monitoring/alerts/channels.ts'
import { longAlert } from '../../helpers/alert-receivers.ts'
import { condaPrograms } from '../../helpers/platforms/tools.ts'
import { until } from '../../helpers/until.ts'

const test = suite('ntfy')

test('subscribers get the subject as the title, and the text as the message', async () => {
  const program = join(condaPrograms('ntfy', ['ntfy=2.21.0']), 'ntfy')
  process.env.no_proxy = '127.0.0.1'
  const host = `127.0.0.1:${(await findFreePorts(1, systemRandom))[0]}`
  const server = spawn(program, ['serve', '--listen-http', host], { stdio: 'ignore', env: {} })
  try {
    await until('the server', async () => (await fetch(`http://${host}/v1/health`)).ok)
    const channel = checkChannel({ kind: 'webhook', url: `http://${host}/alerts#format=ntfy` })
    assert.equal(await deliver(channel, longAlert), [])
    const reply = await fetch(`http://${host}/alerts/json?poll=1`)
    const { title, message, priority } = (await reply.json()) as Record<string, string>
    assert.equal([title, priority], [longAlert.subject, 4])
    assert.match(message!, /é é .*is shortened/s)
  } finally {
    server.kill()
  }
})

test.run()
