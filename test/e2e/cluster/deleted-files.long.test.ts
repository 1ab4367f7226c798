// Deletes the sockets, pid files and logs of a running peer, as a cleaner of old files does. All must return
// with their permissions, and without a restart of either process.
import { once } from 'node:events'
import { existsSync, readdirSync, readFileSync, renameSync, rmSync, statSync } from 'node:fs'
import { connect, createServer } from 'node:net'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { readDemo } from '../../../src/clients/demo/demo-file.ts'
import { findProcesses } from '../../../src/clients/demo/peer-process.ts'
import { dockerSocketOf } from '../../../src/clients/demo/plan.ts'
import { isListening } from '../../../src/common/os/unix-socket.ts'
import { type PeerPaths, peerPaths } from '../../../src/common/paths.ts'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { askData } from '../../helpers/cluster/data-socket.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import { pause, resume } from '../../helpers/faults/pause.ts'
import { until } from '../../helpers/until.ts'

const test = suite('deleted files')
const demo = new DemoCluster()
const peer = () => readDemo(demo.dir)!.peers[0]!
let paths: PeerPaths

before(test, async () => {
  await demo.up('--peers', '1', '--disk-size', '128MiB')
  paths = peerPaths(peer().dir)
})
test.after(() => demo.down())

/** Deletes `deleted`, and waits until the `files` have returned as they were, for the same processes. */
async function expectReturn(files: string[], deleted = files): Promise<void> {
  const describe = () =>
    files.map(path => statSync(path)).map(({ mode, uid, gid }) => [mode, uid, gid])
  await until('the files', () => files.every(existsSync))
  const [processes, access] = [findProcesses(peer()), describe()]
  for (const path of deleted) rmSync(path, { recursive: true })
  await until('the return of the files', () => {
    assert.equal(describe(), access)
    return true
  })
  assert.equal(findProcesses(peer()), processes)
}

test('while the socket is missing, no command advises starting the daemon', async () => {
  const { pid } = demo.peer('p1')
  await pause([pid!])
  rmSync(paths.apiSocket)
  const result = await demo.shoal('p1', 'status').finally(() => resume([pid!]))
  assert.match(result.stderr, 'the daemon is running')
  assert.not.match(result.stderr, 'start it')
  await demo.waitHealthy()
})

test('the files of the control process return, each time', async () => {
  const { apiSocket, controlPid, dataPid, serviceMark } = paths
  for (const _ of [1, 2]) {
    await expectReturn([apiSocket, dockerSocketOf(peer()), controlPid, dataPid, serviceMark])
    await demo.json('p1', 'volume', 'list')
  }
})

test('a socket that was replaced returns once its replacement is dead', async () => {
  for (const path of [dockerSocketOf(peer()), paths.apiSocket]) {
    let checks = 0
    const other = createServer(() => checks++).listen(`${path}.new`)
    await once(other, 'listening')
    renameSync(`${path}.new`, path)
    // The daemon's check finds a live socket, and must leave it alone.
    await until('two checks', () => checks >= 2).finally(() => other.close())
    await until(`the return of ${path}`, () => isListening(path))
  }
  await demo.json('p1', 'volume', 'list')
})

test('the log of the data process returns, with its old and its new lines', async () => {
  const old = readFileSync(paths.dataLog, 'utf8')
  await expectReturn([paths.logDir, paths.dataLog], [paths.logDir])
  connect(peer().data_port, '127.0.0.1')
    .on('error', () => undefined)
    .end('no TLS\n')
    .resume()
  const log = () => readFileSync(paths.dataLog, 'utf8')
  await until('a new line', () => log().includes('refused a connection'))
  assert.ok(log().startsWith(old))
})

test('the sockets of the data process return, also with their directories', async () => {
  await demo.json('p1', 'volume', 'create', 'vm', '--size', '16MiB')
  await demo.json('p1', 'export', 'create', 'vm', '--vhost-user')
  const dirs = [paths.nbdSocketDir, paths.vhostSocketDir]
  const own = dirs.flatMap(dir => readdirSync(dir).map(name => join(dir, name)))
  assert.is(own.length, 2)
  const sockets = [paths.dataSocket, paths.nbdSocket, ...own]
  for (const deleted of [sockets, dirs]) {
    await expectReturn([...sockets, ...dirs], deleted)
    await qemuIo(demo.uri, 'write -P 7 0 4k', 'read -P 7 0 4k')
    await askData(paths.dir, 'disk.list')
  }
})

test.run()
