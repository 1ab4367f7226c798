// Uses and maintains shares under a real daemon, with the user-space clients of libnfs and Samba. The cases
// continue from each other. test/vm/services covers real devices, the kernel's clients and fail-over.
import { once } from 'node:events'
import { chownSync, existsSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { connect, createServer } from 'node:net'
import { join } from 'node:path'
import { pipeline } from 'node:stream'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { usageOf } from '../../../src/filesystems/bind-mounts.ts'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { exportAt } from '../../helpers/cluster/api.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { isolate, ShareHost } from '../../helpers/shares/share-host.ts'
import { until } from '../../helpers/until.ts'

isolate()
const test = suite('shares under a daemon')
const host = new ShareHost()
const addresses: Record<string, string> = {}
const users = { alice: '', audit: '' }
const mib = 2 ** 20

before(test, async () => {
  await host.up()
  addresses.docs = await host.create('docs', '--nfs --size 300MiB')
  addresses.office = await host.create('office', '--smb --size 300MiB --mkfs xfs')
  users.alice = await host.addUser('office', 'alice')
  users.audit = await host.addUser('office', 'audit', true)
})
test.after(() => host.down())

const failure = (call: Promise<unknown>) => call.then(() => 'it succeeded', String)
const nfsUrl = (share: string, file: string) =>
  `nfs://${addresses[share]}/${share}/${file}?version=4`
const nfsRead = (share: string, file: string) => tool('nfs-cat', nfsUrl(share, file))
const passwd = readFileSync('/etc/passwd', 'utf8')
const codes = async () => (await host.api.call('status.show')).reasons.map(one => one.code)

function windows(share: string, user: string, ...request: string[]): Promise<string> {
  const script = join(import.meta.dirname, '../../helpers/shares/windows-client.py')
  return tool('/usr/bin/python3', script, addresses[share]!, share, user, ...request)
}

async function refusal(command: string): Promise<string> {
  const { code, stderr } = await host.attempt(command)
  assert.is.not(code, 0, `shoal ${command} succeeded`)
  return stderr
}

/** Clones a share's volume, and gives the clone the content that its device has during the copy. */
async function clone(origin: string, name: string): Promise<void> {
  await host.shoal(`volume clone ${origin} ${name}`)
  await tool('cp', '--sparse=always', host.imageOf(origin), host.imageOf(name))
}

test('NFS refuses an unprivileged port, unless the share is set to accept it', async () => {
  const readAsUser = () =>
    failure(tool('setpriv', '--reuid=1000', 'nfs-cat', nfsUrl('docs', 'file')))
  await tool('nfs-cp', '/etc/passwd', nfsUrl('docs', 'file'))
  await tool('chmod', '644', join(await host.dataDirOf('docs'), 'file'))
  assert.is(await nfsRead('docs', 'file'), passwd)
  assert.is.not(await readAsUser(), 'it succeeded')
  assert.match(await host.shoal('share set docs --no-privileged-ports'), /source ports +any/)
  await until('the access', async () => (await readAsUser()) === 'it succeeded')
  await host.shoal('share set docs --privileged-ports')
  await until('the refusal', async () => (await readAsUser()) !== 'it succeeded')
  await host.shoal('share set docs --no-privileged-ports')
  await until('the access', async () => (await readAsUser()) === 'it succeeded')
  assert.match(await refusal('share set office --privileged-ports'), 'only an NFS share')
})

test('no file crosses the network in the clear, even if the SMB client would prefer that', async () => {
  const sent: Buffer[] = []
  const relay = createServer(client => {
    const server = connect({ host: addresses.office!, port: 445, localAddress: '192.0.2.1' })
    client.on('data', (chunk: Buffer) => sent.push(chunk))
    pipeline(client, server, client, () => undefined)
  })
  await once(relay.listen(4450, '127.0.0.1').unref(), 'listening')
  const client = ['-p', '4450', '-s', '/dev/null', '--option=client smb encrypt=off']
  const put = ['-U', users.alice, '-c', 'put /etc/passwd sent; del sent']
  await until('the upload', () =>
    tool('smbclient', '//127.0.0.1/office', ...client, ...put).then(() => true),
  )
  relay.close()
  assert.ok(Buffer.concat(sent).length > passwd.length)
  assert.not(Buffer.concat(sent).includes(passwd))
})

test('SMB refuses a client that cannot encrypt, unless the share is set to accept it', async () => {
  const { uri } = await host.api.call('share.show', { params: { name: 'office' } })
  const list = (name: string, ...options: string[]) => {
    const login = ['-s', '/dev/null', '-U', users.alice, ...options]
    return failure(tool('smbclient', `//${addresses.office}/${name}`, ...login, '-c', 'ls'))
  }
  const [smb2, success] = ['--max-protocol=SMB2_10', 'it succeeded']
  for (const name of ['office', uri.split('/').at(-1)!]) {
    await until('the new user', async () => (await list(name)) === success)
    assert.is.not(await list(name, smb2), success)
  }
  assert.match(await host.shoal('share set office --no-require-encryption'), 'if the client can')
  await until('the access', async () => (await list('office', smb2)) === success)
  await host.shoal('share set office --require-encryption')
  await until('the refusal', async () => (await list('office', smb2)) !== success)
  await until('the restart', async () => (await list('office')) === success)
  assert.match(await refusal('share set docs --require-encryption'), 'only an SMB share')
})

test('a server that hangs is reported and restarted, and its probe is no client', async () => {
  await tool('pkill', '-STOP', '^(ganesha.nfsd|smbd)$')
  for (const name of ['docs', 'office']) {
    const error = async () =>
      (await host.api.call('share.show', { params: { name } })).peers[0]!.error
    await until(`the report about ${name}`, async () => /does not answer/.test(`${await error()}`))
  }
  assert.ok((await codes()).includes('service_down'))
  await until('the restarts', async () => !(await codes()).includes('service_down'))
  await until('the file', async () => (await nfsRead('docs', 'file')) === passwd)
  assert.equal((await host.api.call('share.show', { params: { name: 'office' } })).sessions, [])
})

test('a share without encryption is not accepted in place of an encrypted one', async () => {
  const flags = `--nfs --size 300MiB --address ${addresses.docs}/24 --allow 192.0.2.0/24 --if-absent`
  await host.shoal(`share create docs ${flags}`)
  assert.match(await refusal(`share create docs ${flags} --encrypt`), 'is in: encrypt')
})

test('both kinds of share serve at an IPv6 address, and only their networks', async () => {
  const create = (name: string, flags: string) =>
    host.shoal(`share create ${name} --size 32MiB --policy one --allow fd00::/64 ${flags}`)
  assert.match(await create('docs6', '--nfs --address fd00::50/64'), 'nfs://[fd00::50]/docs6')
  await create('office6', '--smb --address fd00::51/64')
  const user = await host.addUser('office6', 'alice')
  const writes = {
    docs6: (file: string) =>
      tool('nfs-cp', '/etc/passwd', `nfs://fd00::50/docs6/${file}?version=4`),
    office6: (file: string) =>
      tool(
        'smbclient',
        '//fd00::51/office6',
        '-s',
        '/dev/null',
        '-U',
        user,
        '-c',
        `put /etc/passwd ${file}`,
      ),
  }
  for (const [name, write] of Object.entries(writes)) {
    await write('file')
    assert.is(readFileSync(join(await host.dataDirOf(name), 'file'), 'utf8'), passwd)
    assert.match(await refusal(`share set ${name} --allow 192.0.2.0/24`), 'cannot reach')
    await host.shoal(`share set ${name} --remove-network fd00::/64 --allow fd01::/64`)
    let attempts = 0
    await until(
      'the refusal',
      async () => (await failure(write(`file${attempts++}`))) !== 'it succeeded',
    )
    await host.shoal(`share delete ${name} --force`)
  }
  assert.not.match(await tool('ip', 'address'), 'fd00::5')
})

test('a refused change of a share leaves all of its settings', async () => {
  const before = await host.shoal('cluster dump')
  for (const flag of ['--remove-peer p1', '--serve-on p9'])
    await refusal(`share set docs --privileged-ports --allow 198.51.100.0/24 ${flag}`)
  assert.is(await host.shoal('cluster dump'), before)
})

test('a cluster file creates, changes and prunes a share with its users', async () => {
  const [file, password] = [join(host.demo.dir, 'cluster.toml'), join(host.demo.dir, 'password')]
  const apply = async (text: string, flags = '') => {
    writeFileSync(file, text)
    await host.shoal(`apply ${file}${flags}`)
    assert.match((await host.attempt(`apply ${file}${flags}`)).stderr, 'nothing was changed')
  }
  writeFileSync(password, 'a-password\n')
  const dump = await host.shoal('cluster dump')
  await apply(`[[volume]]\nname = "team"\nsize = "64MiB"\npolicy = "one"
    [[share]]\nvolume = "team"\nprotocol = "smb"\naddress = "192.0.2.99/24"\nallow = ["192.0.2.0/24"]
    [[share_user]]\nshare = "team"\nname = "bob"\npassword_file = "password"
    [[share]]\nvolume = "docs"\nallow_read_only = ["198.51.100.7"]\nroot_squash = false`)
  addresses.team = '192.0.2.99'
  await windows('team', 'bob%a-password', 'write', 'file', 'x')
  assert.match(await host.shoal('share show docs'), '198.51.100.7/32')
  await until('the prune', () => apply(dump, ' --prune share,share_user').then(() => true))
  await host.shoal('volume delete team --confirm team')
  assert.is(await host.shoal('cluster dump'), dump)
})

test('Windows can execute a file and open it with full access, also one of release 1.0', async () => {
  const older = join(await host.dataDirOf('office'), 'older.exe')
  writeFileSync(older, 'MZ', { mode: 0o644 })
  chownSync(older, 65_534, 65_534)
  await windows('office', users.alice, 'write', 'newer.exe', 'MZ')
  for (const file of ['older.exe', 'newer.exe']) {
    await windows('office', users.alice, 'full-access', file)
    await windows('office', users.audit, 'execute', file)
  }
})

test('a read-only user gets no more than that, and an ACL locks nobody out', async () => {
  for (const request of ['full-access newer.exe', 'write newer.exe x', 'write newer.exe:stream x'])
    assert.match(await failure(windows('office', users.audit, ...request.split(' '))), /Denied/)
  await windows('office', users.alice, 'deny-all', 'newer.exe')
  assert.is(await windows('office', users.audit, 'read', 'newer.exe'), 'MZ')
})

test('a named stream is stored with its file', async () => {
  await windows('office', users.alice, 'write', 'newer.exe:Zone.Identifier', 'ZoneId=3')
  assert.is(await windows('office', users.audit, 'read', 'newer.exe:Zone.Identifier'), 'ZoneId=3')
  assert.is(await windows('office', users.audit, 'read', 'newer.exe'), 'MZ')
  const oversized = windows('office', users.alice, 'write', 'older.exe:big', 'x'.repeat(70_000))
  assert.match(
    await failure(oversized),
    'NTSTATUSError',
    'one that does not fit is not cut silently',
  )
})

test('clones of ext4 and XFS are served beside their origins, and diverge from them', async () => {
  await clone('docs', 'docs2')
  addresses.docs2 = await host.create('docs2', '--nfs')
  await tool('nfs-cp', '/etc/passwd', nfsUrl('docs2', 'later'))
  assert.equal([await nfsRead('docs2', 'file'), await nfsRead('docs', 'file')], [passwd, passwd])
  assert.match(await failure(nfsRead('docs', 'later')), 'NOENT')
  // The stream has never been synced, except by the server before it acknowledged the write.
  await windows('office', users.alice, 'write', 'newer.exe:Zone.Identifier', 'ZoneId=2')
  await clone('office', 'office2')
  addresses.office2 = await host.create('office2', '--smb')
  const bob = await host.addUser('office2', 'bob')
  assert.is(await windows('office2', bob, 'read', 'newer.exe:Zone.Identifier'), 'ZoneId=2')
  await windows('office2', bob, 'write', 'newer.exe', 'changed')
  assert.is(await windows('office', users.alice, 'read', 'newer.exe'), 'MZ')
  for (const name of ['docs2', 'office2']) await host.shoal(`share delete ${name} --force`)
})

test('a trim frees the blocks of a deleted file', async () => {
  const dir = await host.dataDirOf('docs')
  const allocated = () => 512 * statSync(host.imageOf('docs')).blocks
  writeFileSync(join(dir, 'big'), Buffer.alloc(32 * mib, 1), { flush: true })
  rmSync(join(dir, 'big'))
  await tool('sync', '--file-system', dir)
  const full = allocated()
  assert.match(await host.shoal('share trim docs'), 'of free space was discarded')
  assert.ok(allocated() <= full - 31 * mib, `${allocated()} of ${full} bytes remain`)
})

// Growing a mounted ext4 needs CAP_SYS_RESOURCE, which a container may lack.
test('a share grows with its volume, and keeps its users', async () => {
  const dir = await host.dataDirOf('office')
  await host.shoal('volume resize office 600MiB --confirm office')
  await until('the growth', async () => (await usageOf(dir)).bytes.total > 500 * mib)
  assert.is(await windows('office', users.alice, 'read', 'newer.exe'), 'MZ')
})

test('a check finds and reports damage, and a repair takes a snapshot and removes it', async () => {
  assert.match(await host.shoal('share check office --force'), 'has no errors')
  await host.shoal('share set office --disable --force')
  const damage = ['-c', 'path /data/newer.exe', '-c', 'write core.nlinkv2 5']
  await tool('xfs_db', '-x', ...damage, host.imageOf('office'))
  await host.shoal('share set office --enable')
  for (const _ of ['it is not repaired', 'by the first check'])
    assert.match(await refusal('share check office'), /is damaged[\s\S]*--repair/)
  assert.ok((await codes()).includes('share_damaged'))
  assert.match(await host.shoal('share check office --repair'), 'was repaired')
  assert.not.ok((await codes()).includes('share_damaged'))
  const snapshots = await host.api.call('snapshot.list', { query: { volume: 'office' } })
  assert.match(snapshots.map(one => one.name).join(), /^office@before-repair-\w+$/)
  assert.is(statSync(join(await host.dataDirOf('office'), 'newer.exe')).nlink, 1)
  assert.is(await windows('office', users.alice, 'read', 'newer.exe'), 'MZ')
})

test('a file system that is in use on the peer fails the check, and is served again', async () => {
  process.chdir(await host.dataDirOf('docs'))
  const stderr = await refusal('share check docs --force').finally(() => process.chdir('/'))
  assert.match(stderr, /failed on p1[\s\S]*busy/)
  await until('the server', async () => (await nfsRead('docs', 'file')) === passwd)
})

test('a share that cannot be mounted is repaired, and loses its journal only on request', async () => {
  await host.shoal('share set docs --disable --force')
  const image = host.imageOf('docs')
  await tool('debugfs', '-w', '-R', 'feature needs_recovery', image)
  // This destroys the primary group descriptors.
  await tool('dd', 'if=/dev/zero', `of=${image}`, 'bs=4k', 'seek=1', 'count=1', 'conv=notrunc')
  assert.match(await refusal('share set docs --enable'), 'shoal share check docs')
  assert.match(await refusal('share check docs --repair'), 'add --discard-journal')
  assert.match(await host.shoal('share check docs --repair --discard-journal'), 'was repaired')
  await until('the server', async () => (await nfsRead('docs', 'file')) === passwd)
})

test('disabling a share ends its repair at once, so that the peer need not be fenced', async () => {
  // The tool never ends by itself, as on a large file system.
  writeFileSync('/run/slow-e2fsck', '#!/bin/sh\necho $$ >/run/e2fsck.pid\nexec sleep infinity\n', {
    mode: 0o755,
  })
  await tool('mount', '--bind', '/run/slow-e2fsck', '/usr/sbin/e2fsck')
  const repair = refusal('share check docs --repair --force')
  await until('the tool', async () => readFileSync('/run/e2fsck.pid', 'utf8').endsWith('\n'))
  await tool('umount', '--lazy', '/usr/sbin/e2fsck')
  await host.shoal('share set docs --disable')
  assert.not.ok(existsSync(`/proc/${readFileSync('/run/e2fsck.pid', 'utf8').trim()}`))
  assert.match(await repair, 'the repair of share docs was cancelled')
  await host.shoal('share set docs --enable')
  await until('the server', async () => (await nfsRead('docs', 'file')) === passwd)
})

test('a full pool refuses a repair before it takes a snapshot or stops the server', async () => {
  await host.shoal('volume create ballast --size 128MiB --policy one')
  const { uri } = await exportAt(host.api, 'ballast', { limitMs: hangGuardMs })
  await failure(qemuIo(uri, 'write -P 1 0 128M'))
  await until('the finding', async () => (await codes()).includes('disk_full'))
  const observe = async () => [
    (await host.api.call('volume.show', { params: { name: 'office' } })).snapshots,
    await tool('pgrep', '--oldest', 'smbd'),
  ]
  const before = await observe()
  const stderr = await refusal('share check office --repair --force')
  assert.equal(await observe(), before)
  assert.match(stderr, 'cannot be checked while a disk is full')
})

test.run()
