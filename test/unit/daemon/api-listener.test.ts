// Tests the creation and the permissions of the API socket.
import { execFileSync } from 'node:child_process'
import {
  existsSync,
  linkSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import Fastify from 'fastify'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { findGroup } from '../../../src/common/os/accounts.ts'
import { listen } from '../../../src/daemon/api/listener.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'

const listener = suite('api listener')
const dir = mkdtempSync(join(tmpdir(), 'shoal-listen-'))
listener.after(() => rmSync(dir, { recursive: true }))

listener('a socket that a killed daemon left behind is replaced', async () => {
  const path = join(dir, 'stale')
  // Closing removes only the original name, so the hard link remains like a socket after kill -9.
  const server = createServer().listen(`${path}.first`)
  await new Promise(resolve => server.once('listening', resolve))
  linkSync(`${path}.first`, path)
  await new Promise(resolve => server.close(resolve))
  assert.ok(existsSync(path))
  const app = Fastify()
  await listen(app, path, undefined)
  await failure(listen(Fastify(), path, undefined), 'conflict')
  await app.close()
})

listener('only the owner and the configured group can use the socket', async () => {
  const own = process.getgid!()
  const named = execFileSync('id', ['-gn'], { encoding: 'utf8' }).trim()
  assert.is(await findGroup(named), own)
  assert.is(await findGroup('shoal-no-such-group'), undefined)
  const path = join(dir, 'access')
  for (const [group, mode] of [
    [undefined, 0o600],
    [own, 0o660],
  ] as const) {
    const app = Fastify()
    await listen(app, path, group)
    assert.is(statSync(path).mode & 0o777, mode)
    await app.close()
  }
})

listener('any other file at the socket path is left alone', async () => {
  const file = join(dir, 'precious')
  writeFileSync(file, 'bytes')
  const link = join(dir, 'link')
  symlinkSync(file, link)
  for (const path of [file, link, dir]) {
    const error = await failure(listen(Fastify(), path, 0), 'conflict')
    assert.match(error.message, 'is not a socket')
    assert.match(error.next ?? '', 'api.socket')
  }
  assert.is(readFileSync(file, 'utf8'), 'bytes')
})

listener('an unusable directory yields an error that names the path and the setting', async () => {
  writeFileSync(join(dir, 'file'), '')
  for (const path of ['/proc/shoal/api.sock', join(dir, 'file', 'api.sock')]) {
    const error = await failure(listen(Fastify(), path, 0), 'usage')
    assert.match(error.message, path)
    assert.match(error.next ?? '', 'api.socket')
  }
})

listener.run()
