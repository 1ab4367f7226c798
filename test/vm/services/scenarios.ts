// The steps of services.long.test.ts. Each continues from the state that the one before has left, and
// one failure serves all protocols, because booting an emulated peer takes minutes.
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import type { Rig } from './rig.ts'

const nfsAddress = '10.77.0.50'
const smbAddress = '10.77.0.51'
const mib = 2 ** 20
const hostNqn = 'nqn.2014-08.org.nvmexpress:uuid:0a1b2c3d-0000-4000-8000-000000000001'
const hostId = `--hostnqn ${hostNqn} --hostid ${hostNqn.slice(-36)}`
/** The option with the host's key. Release 2.0 generates none. */
let hostSecret = ''
/** The volumes that are served, and the names of the client's loads on them. */
export const all = ['docs', 'office', 'db0']
const loads = all.join(' ')

async function refused(rig: Rig, command: string, expected: RegExp): Promise<void> {
  const { code, stderr } = await rig.attempt(command)
  console.log(`$ shoal ${command}\n${stderr}`)
  assert.is.not(code, 0)
  assert.match(stderr, expected)
}

async function addUser(rig: Rig, user: string, flags = ''): Promise<string> {
  return JSON.parse(await rig.shoal(`share user set office ${user} --json${flags}`)).password
}

function smbclient(user: string, password: string, commands: string): string {
  return `smbclient -s /dev/null //${smbAddress}/office -U ${user}%${password} -c '${commands}'`
}

/** Returns the commands that `export create` has printed, for the client's own NQN. */
function asHost(commands: string): string {
  return commands.replace(/^nvme connect .*$/gm, `$& ${hostId} ${hostSecret}`)
}

async function diskOf(rig: Rig, name: string): Promise<string> {
  const { uuid } = await rig.api.call('nvme.show', { params: { name } })
  await rig.client.run(`eventually has_nvme_disk ${uuid}`)
  return `"$(nvme_disk ${uuid})"`
}

/** Creates the share `docs`, and starts its load. */
export async function nfs(rig: Rig): Promise<void> {
  const create = 'share create docs --size 64MiB --nfs --peer n1,n2 --address'
  await refused(rig, `${create} 10.78.0.50/24`, /n1: it has no interface in the network/)
  await refused(rig, `${create} 10.77.0.13/24`, /another machine has the address 10.77.0.13/)
  await rig.shoal(`${create} ${nfsAddress}/24`)
  const mount = `mount -t nfs4 -o retry=0 ${nfsAddress}:/docs /mnt/docs`
  await rig.client.run(`mkdir -p /mnt/docs; refused_with 'No such file' ${mount}`)
  await rig.shoal('share set docs --allow-read-only 10.77.0.0/24')
  await rig.client.run(
    `eventually ${mount}; refused_with Read-only touch /mnt/docs/file; umount /mnt/docs`,
  )
  await rig.shoal('share set docs --allow 10.77.0.0/24')
  await rig.client.run(`${mount}; eventually touch /mnt/docs/file`)
  await rig.client.run('check test "$(stat -c %u /mnt/docs/file)" = 65534')
  await rig.client.run('in_background docs writer locked /mnt/docs/records; continues docs')
  assert.match(await rig.shoal('share show docs'), /clients +10\.77\.0\.13/)
  await refused(rig, 'share delete docs', /share docs is in use by 10\.77\.0\.13/)
}

/** Creates the share `office` on n1, and starts its load. */
export async function smb(rig: Rig): Promise<void> {
  const address = `--address ${smbAddress}/24 --allow 10.77.0.13`
  await rig.shoal(`share create office --size 300MiB --mkfs xfs --smb --peer n1 ${address}`)
  const alice = await addUser(rig, 'alice')
  const audit = await addUser(rig, 'audit', ' --read-only')
  const overwrite = 'mkdir dir; put /etc/passwd dir/file; put /etc/group dir/file'
  await rig.client.run(smbclient('alice', alice, overwrite))
  await rig.client.run(
    `${smbclient('audit', audit, 'get dir/file /run/file')}; cmp /run/file /etc/group`,
  )
  await rig.client.run(
    `refused_with ACCESS_DENIED ${smbclient('audit', audit, 'put /etc/passwd file')}`,
  )
  await rig.client.run(`refused_with LOGON_FAILURE ${smbclient('alice', audit, 'ls')}`)
  await rig.shoal('share user remove office audit')
  await rig.client.run(`refused_with LOGON_FAILURE ${smbclient('audit', audit, 'ls')}`)
  // The new peer gets its copy of the password from the first one.
  await rig.shoal('share set office --add-peer n2')
  await rig.standby(rig.n2, ['office'])
  const options = `hard,nostrictsync,echo_interval=10,username=alice,password=${alice},ip=${smbAddress}`
  await rig.client.run(
    `mkdir -p /mnt/office\neventually mount -t cifs -o ${options} //${smbAddress}/office /mnt/office`,
  )
  await rig.client.run('in_background office writer unlocked /mnt/office/records; continues office')
  const logs = [rig.n1, rig.n2].flatMap(node => node.lines).join('\n')
  const history = JSON.stringify(await rig.api.call('history.list'))
  assert.not(`${logs}${history}`.includes(alice))
}

/** Exports `db0` on n1, and starts its load. */
export async function nvme(rig: Rig): Promise<void> {
  await rig.shoal('volume create db0 --size 32MiB')
  const key = /nvme key +(\S+)/.exec(await rig.shoal(`host create db1 --initiator ${hostNqn}`))
  hostSecret = key ? `--dhchap-secret ${key[1]}` : ''
  const connect = asHost(await rig.shoal('export create db0 --nvme --peer n1'))
  await rig.client.run(`modprobe nvme-tcp; refused ${connect}`)
  await rig.shoal('export set db0 --host db1 --add-peer n2')
  await rig.standby(rig.n2, ['db0'])
  await rig.client.run(`${connect}${connect.replace('10.77.0.11', '10.77.0.12')}`)
  await rig.client.run(`in_background db0 block_writer ${await diskOf(rig, 'db0')}; continues db0`)
  assert.match(await rig.shoal('export show db0'), /clients +10\.77\.0\.13/)
}

/** Makes n1 serve everything, with n2 as its standby. The NFS share can start on either peer. */
export async function gather(rig: Rig): Promise<void> {
  await rig.shoal('share set docs --serve-on n1')
  await rig.servedBy(rig.n1, all)
  await rig.standby(rig.n2, all)
  await rig.client.run(`continues ${loads}`)
}

async function kill(rig: Rig): Promise<void> {
  await gather(rig)
  await rig.client.run(`await_write ${await diskOf(rig, 'db0')}`)
  await rig.n1.kill()
  await rig.servedBy(rig.n2, all)
  await rig.client.run(`continues ${loads}; report ${loads}`)
  const { reasons } = await rig.api.call('status.show')
  assert.ok(reasons.some(one => one.code === 'service_degraded'))
  await rig.n2.run(
    `curl -s --unix-socket $socket http://shoal/metrics |\ngrep -F 'shoal_service_serving{volume="docs",protocol="nfs"} 1'`,
  )
}

async function comeBack(rig: Rig): Promise<void> {
  await rig.boot(rig.n1)
  await rig.standby(rig.n1, all)
  await rig.client.run(`eventually has_live_paths 2; continues ${loads}`)
  // A second client shows that the new server has the lock.
  await rig.n1.run(`eventually has_no_device; mkdir -p /mnt/docs
    mount -t nfs4 ${nfsAddress}:/docs /mnt/docs; flock -n /mnt/docs/file true
    check test "$(flock -n -E 7 /mnt/docs/records true || echo $?)" = 7; umount /mnt/docs`)
}

async function pause(rig: Rig): Promise<void> {
  await rig.n2.run('kill -STOP $(peer_pid control) $(peer_pid data)')
  await rig.servedBy(rig.n1, all)
  await rig.n2.run(`eventually lacks_address ${nfsAddress}; eventually lacks_address ${smbAddress}`)
  await rig.n2.run('eventually has_no_nvme_port')
  // The data process learns of the takeover first, and must not fail the requests that it holds.
  await rig.n2.run(`kill -CONT $(peer_pid data); sleep 10; kill -CONT $(peer_pid control)`)
  await rig.client.run(`continues ${loads}`)
  await rig.n2.run('eventually has_no_device')
  await rig.standby(rig.n2, all)
  await rig.client.run(`eventually has_live_paths 2; continues ${loads}`)
}

async function crash(rig: Rig): Promise<void> {
  // The second crash falls into the grace period, which must still end once the client is back.
  await rig.n1.run(`crash_server office; crash_server docs
    eventually has_nfs_client; crash_server docs; log=/var/lib/shoal/log/share-docs.log
    eventually grep -q 'NOT IN GRACE' $log; check grep -F 'complete(1) clid count(1)' $log`)
  await rig.client.run(`continues ${loads}`)
  await rig.servedBy(rig.n1, all)
}

/** Grows `docs` and `db0` under their loads. */
export async function grow(rig: Rig): Promise<void> {
  await rig.shoal('snapshot create docs@before')
  await rig.shoal('volume resize docs 192MiB')
  await rig.shoal('volume resize db0 48MiB')
  await rig.client.run('eventually has_size_over_mib /mnt/docs 128')
  await rig.client.run(`eventually has_mib ${await diskOf(rig, 'db0')} 48; continues ${loads}`)
}

/** The client of `docs` keeps writing, and `move` checks later that nothing was lost. */
async function maintain(rig: Rig): Promise<void> {
  const used = async () => (await rig.api.call('volume.show', { params: { name: 'docs' } })).used
  await rig.client.run('dd if=/dev/urandom of=/mnt/docs/big bs=1M count=8 conv=fsync status=none')
  const full = await poll(600_000, 2_000, async () => {
    const bytes = await used()
    return bytes !== null && bytes >= 8 * mib ? bytes : undefined
  })
  await rig.client.run('rm /mnt/docs/big')
  // The server keeps a file open for a while, so its blocks may not be free at the first attempt.
  const hasShrunk = await poll(600_000, 10_000, async () => {
    await rig.shoal('share trim docs')
    return ((await used()) ?? Infinity) < full! - 4 * mib || undefined
  })
  assert.ok(hasShrunk)
  await refused(rig, 'share check docs', /in use by 10\.77\.0\.13/)
  assert.match(await rig.shoal('share check docs --force'), 'has no errors')
  await rig.client.run(`continues ${loads}`)
}

/** Moves all services from n1 to n2, ends the loads, and verifies what they have written. */
export async function move(rig: Rig): Promise<void> {
  await rig.standby(rig.n2, all)
  await rig.shoal('share set docs --serve-on n2')
  await rig.n1.run('kill -TERM $(peer_pid control)')
  await rig.servedBy(rig.n2, all)
  await rig.client.run(`continues ${loads}; finish ${loads}; no_io_errors
    umount /mnt/office; echo 3 >/proc/sys/vm/drop_caches; has_records /mnt/docs/records docs`)
  const password = await addUser(rig, 'bob')
  await rig.client.run(`${smbclient('bob', password, 'get records /run/records')}
    has_records /run/records office`)
}

/** n2 serves the origin, and is the only peer that is still running. */
async function clone(rig: Rig): Promise<void> {
  await rig.shoal('volume clone docs copy')
  await rig.shoal('share create copy --nfs --peer n2 --address 10.77.0.52/24 --allow 10.77.0.13')
  await rig.client.run(`mkdir -p /mnt/copy; mount -t nfs4 10.77.0.52:/copy /mnt/copy
    has_records /mnt/copy/records docs; eventually touch /mnt/copy/new
    refused test -e /mnt/docs/new; umount /mnt/copy`)
  await rig.shoal('share delete copy --force')
}

async function rdma(rig: Rig): Promise<void> {
  await rig.shoal('volume create db1 --size 16MiB')
  const connect = await rig.shoal('export create db1 --nvme --transport rdma --host db1 --peer n2')
  await rig.client.run(`modprobe nvme-rdma; ${asHost(connect)}`)
  await rig.client.run(`grep -x rdma /sys/class/nvme/*/transport
    fio_verify ${await diskOf(rig, 'db1')} --size=128k --iodepth=4`)
  await refused(rig, 'export delete db1', /in use/)
}

async function remove(rig: Rig): Promise<void> {
  await rig.shoal('export set db0 --remove-host db1')
  await rig.until(['db0'], one => 'sessions' in one && one.sessions?.length === 0)
  await rig.client.run('nvme disconnect-all; umount /mnt/docs')
  for (const command of ['export delete db0', 'export delete db1', 'share delete office'])
    await rig.shoal(`${command} --force`)
  await rig.shoal('share delete docs --force')
  await rig.n2.run(`eventually has_no_device; eventually has_no_service`)
  // A snapshot is served through a clone.
  await rig.shoal('volume clone docs@before old')
  const create = `share create old --nfs --address ${nfsAddress}/24 --allow 0.0.0.0/0`
  await refused(rig, create, /is reserved for another volume/)
  await rig.shoal(`${create} --reuse-name`)

  await rig.client.run(
    `mount -t nfs4 ${nfsAddress}:/old /mnt/docs; check test -s /mnt/docs/records`,
  )
}

/** The steps by their descriptions, in order. */
export const scenarios: Record<string, (rig: Rig) => Promise<void>> = {
  'an NFS share needs a free address, and admits only its networks': nfs,
  'an SMB share admits only its users': smb,
  'an NVMe export admits only its hosts': nvme,
  'all clients continue without an error when the serving peer is killed': kill,
  'the killed peer returns as a standby, and the NFS lock is still held': comeBack,
  'a peer that hangs loses its addresses, and causes no error when it resumes': pause,
  'servers that crash are restarted': crash,
  'a share is trimmed and checked while its client writes': maintain,
  'a share and an export grow while they are in use': grow,
  'services move on request and at a shutdown, and no write was lost': move,
  'a clone is served beside its origin': clone,
  'a host verifies its writes over RDMA': rdma,
  'deleted services leave nothing behind': remove,
}
