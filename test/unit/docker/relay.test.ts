// Tests the relay of the volume plugin, with a daemon that is absent, late, or dies during a call.
import { once } from 'node:events'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { createServer, request, type Server } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { json, text } from 'node:stream/consumers'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { createRelay } from '../../../src/drivers/docker/relay.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'

const test = suite('relay of the volume plugin')
let dir = ''
const servers: Server[] = []

test.before.each(() => {
  dir = mkdtempSync(join(tmpdir(), 'shoal-relay-'))
  writeFileSync(join(dir, 'docker.json'), JSON.stringify({ volumes: [{ name: 'db' }] }))
})
test.after.each(() => {
  for (const server of servers.splice(0)) server.close()
  rmSync(dir, { recursive: true })
})

async function listen(server: Server, name: string): Promise<void> {
  servers.push(server)
  await once(server.listen(join(dir, name)), 'listening')
}

function startRelay(waitMs: number): Promise<void> {
  const paths = { socket: join(dir, 'daemon'), filePath: join(dir, 'docker.json') }
  return listen(createRelay({ ...paths, waitMs }), 'relay')
}

async function call(method: string, Name?: string) {
  const target = { socketPath: join(dir, 'relay'), path: `/${method}`, method: 'POST' }
  const sent = request({ ...target, agent: false }).end(JSON.stringify({ Name }))
  const [response] = await once(sent, 'response')
  return { status: response.statusCode, ...((await json(response)) as object) }
}

test('without a daemon, the known volumes exist, and cannot be mounted', async () => {
  await startRelay(0)
  assert.equal(await call('Plugin.Activate'), { status: 200, Implements: ['VolumeDriver'] })
  assert.match(JSON.stringify(await call('VolumeDriver.Get', 'db')), '200,"Volume":{"Name":"db"')
  assert.match(JSON.stringify(await call('VolumeDriver.List')), '200,"Volumes":[{"Name":"db"')
  assert.is((await call('VolumeDriver.Get', 'local')).status, 500)
  assert.is((await call('VolumeDriver.Remove', 'db')).status, 500)
  assert.match(JSON.stringify(await call('VolumeDriver.Mount', 'db')), /500.*does not answer/)
  assert.equal(await call('VolumeDriver.Unmount', 'db'), { status: 200 })
})

test('a call waits for a late daemon, and is repeated with its body after a crash', async () => {
  await startRelay(hangGuardMs)
  const replies = [call('VolumeDriver.Mount', 'db'), call('VolumeDriver.Get', 'new')]
  await call('VolumeDriver.List')
  let calls = 0
  const daemon = createServer(async (incoming, outgoing) => {
    const body = await text(incoming)
    if (++calls <= 2) incoming.socket.destroy()
    else outgoing.end(body)
  })
  await listen(daemon, 'daemon')
  assert.equal(await Promise.all(replies), [
    { status: 200, Name: 'db' },
    { status: 200, Name: 'new' },
  ])
})

test.run()
