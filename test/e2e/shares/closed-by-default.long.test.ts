// Creates every kind of export, share and target with its shortest command. Another local user, a host
// without the secret and the client of another volume must get nothing, and the intended client must work.
// NVMe needs a kernel of its own, so test/vm/closed-by-default.long.test.ts covers it.
import { chmodSync, mkdirSync, readdirSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { freeAddress } from '../../helpers/free-address.ts'
import { isolate, ShareHost } from '../../helpers/shares/share-host.ts'
import { until } from '../../helpers/until.ts'

isolate()
const test = suite('closed by default')
const host = new ShareHost()
const inDir = (name: string) => join(host.demo.dir, name)
const success = 'it succeeded'
const outcome = (call: Promise<unknown>) => call.then(() => success, String)
const asOther = (...command: string[]) =>
  tool('setpriv', '--reuid=1000', '--regid=1000', '--clear-groups', ...command)
const uris = { guest: '', neighbour: '', vhost: '', tls: '', iscsi: '' }

async function exportNew(volume: string, flags = ''): Promise<string> {
  await host.shoal(`volume create ${volume} --size 8MiB --policy one`)
  return (await host.shoal(`export create ${volume} ${flags}`.trim())).split('\n')[0]!
}

before(test, async () => {
  await host.up()
  // As /var/lib is, so that only Shoal's own permissions keep the other user out.
  chmodSync(host.demo.dir, 0o755)
  await until('a CA', async () => (await host.api.call('remote.show')).ca !== null)
  uris.guest = await exportNew('guest')
  uris.neighbour = await exportNew('neighbour')
  uris.vhost = await exportNew('machine', '--vhost-user')
})
test.after(() => host.down())

test('another user cannot open the socket of an NBD or vhost-user export', async () => {
  await qemuIo(uris.guest, 'write -P 1 0 4k')
  assert.match(await outcome(asOther('nbdcopy', uris.guest, 'null:')), 'Permission denied')
  const onVhostSocket = `nbd+unix:///?socket=${uris.vhost}`
  assert.match(await outcome(asOther('nbdcopy', onVhostSocket, 'null:')), 'Permission denied')
})

test('NBD over the network needs the key of a host that the export lists', async () => {
  for (const name of ['kvm', 'stranger'])
    await host.shoal(`host create ${name} --tls-dir ${inDir(name)}`)
  uris.tls = await exportNew('remote', `--listen ${await freeAddress('127.0.0.1')} --host kvm`)
  const read = (uri: string) => outcome(tool('nbdcopy', uri, 'null:'))
  await qemuIo(`${uris.tls}?tls-certificates=${inDir('kvm')}`, 'write 0 4k')
  assert.is.not(await read(`${uris.tls}?tls-certificates=${inDir('stranger')}`), success)
  assert.is.not(await read(uris.tls.replace('nbds:', 'nbd:')), success)
  assert.match(await outcome(asOther('cat', inDir('kvm/client-key.pem'))), 'Permission denied')
})

test('iSCSI needs the secret for a login and for the discovery', async () => {
  const secrets: Record<string, string> = {}
  const initiator = (name: string) => `iqn.2026-01.test:${name}`
  for (const name of ['db', 'other']) {
    const created = await host.shoal(`host create ${name} --initiator ${initiator(name)}`)
    secrets[name] = /chap secret +(\S+)/.exec(created)![1]!
  }
  const portal = (await host.api.call('portal.list'))[0]!.address
  uris.iscsi = await exportNew('lun', '--iscsi --host db')
  const as = (name: string, password?: string) => {
    const login = { 'initiator-name': initiator(name), ...(password && { user: name, password }) }
    const lun = { portal, target: uris.iscsi.split('/')[3], lun: 0 }
    return `json:${JSON.stringify({ file: { driver: 'iscsi', transport: 'tcp', ...lun, ...login } })}`
  }
  await qemuIo(as('db', secrets.db), 'write 0 4k')
  for (const image of [as('db'), as('db', secrets.other), as('other', secrets.other)])
    assert.match(await outcome(qemuIo(image, 'read 0 4k')), /Auth(entic|oriz)ation/)
  const discover = (login: string) =>
    tool('iscsi-ls', '-i', initiator('db'), `iscsi://${login}${portal}`)
  assert.match(await discover(`db%${secrets.db}@`), ':lun:')
  assert.match(await outcome(discover('')), 'Authentication')
})

test('the socket of one export, and the common socket, lead to no other volume', async () => {
  const names = (await host.api.call('volume.list', { query: {} })).map(
    one => `${one.name}~${one.id}`,
  )
  assert.equal(names.length, 5)
  const own = new URL(uris.neighbour).searchParams.get('socket')!
  const reachable = async (socket: string) => {
    const read = (name: string) =>
      outcome(tool('nbdcopy', `nbd+unix:///${name}?socket=${socket}`, 'null:'))
    const results = await Promise.all(names.map(read))
    return names.filter((_, at) => results[at] === success).map(one => one.split('~')[0])
  }
  assert.equal(await reachable(own), ['neighbour'])
  assert.equal(await reachable(join(own, '../../nbd.sock')), [])
})

test('an NFS share admits nobody, and then only the root of the allowed machines', async () => {
  await host.shoal('share create docs --nfs --size 64MiB --policy one --address 192.0.2.50/24')
  const url = 'nfs://192.0.2.50/docs/file?version=4'
  assert.is.not(await outcome(tool('nfs-cp', '/etc/passwd', url)), success)
  await host.shoal('share set docs --allow 192.0.2.0/24')
  await until('the access', () => tool('nfs-cp', '/etc/passwd', url).then(() => true))
  assert.is.not(await outcome(asOther('nfs-cat', url)), success)
  const file = join(await host.dataDirOf('docs'), 'file')
  assert.match(await outcome(asOther('cat', file)), 'Permission denied')
})

test('an SMB share needs a password, and encryption', async () => {
  await host.shoal(
    'share create office --smb --size 64MiB --policy one --address 192.0.2.51/24 --allow 192.0.2.0/24',
  )
  const list = (...login: string[]) =>
    outcome(tool('smbclient', '//192.0.2.51/office', '-s', '/dev/null', ...login, '-c', 'ls'))
  const user = await host.addUser('office', 'alice')
  await until('the user', async () => (await list('-U', user)) === success)
  for (const login of [['-N'], ['-U', 'alice%wrong'], ['-U', user, '--max-protocol=SMB2_10']])
    assert.match(await list(...login), 'NT_STATUS_')
})

test('a backup target needs a key, and another user can read neither it nor the backups', async () => {
  const dir = inDir('backups')
  mkdirSync(dir, { mode: 0o755 })
  const add = `backup target add safe file://${dir}`
  assert.match((await host.attempt(add)).stderr, '--new-key-file')
  await host.shoal(`${add} --new-key-file ${inDir('backup.key')}`)
  await host.shoal('backup create guest --to safe --wait')
  const paths = readdirSync(dir, { recursive: true }).map(name => join(dir, `${name}`))
  const files = paths.filter(path => statSync(path).isFile())
  assert.ok(files.length > 2)
  for (const path of [...files, inDir('backup.key')])
    assert.match(await outcome(asOther('cat', path)), 'Permission denied')
})

test('the status finds nothing open', async () => {
  const { reasons } = await host.api.call('status.show')
  const open = /_(unencrypted|unauthenticated|common_socket|multipath)$/
  assert.equal(
    reasons.map(one => one.code).filter(code => open.test(code)),
    [],
  )
})

test.run()
