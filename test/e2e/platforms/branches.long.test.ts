// Follows docs/operating/services.md and branches.md on three servers with systemd: a developer branches a
// real PostgreSQL and damages the branch, a server is rebooted, and the schedule makes the branch fresh.
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Reply } from '../../../src/api/contract.ts'
import { poll } from '../../../src/common/clock.ts'
import { packageRoot } from '../../../src/common/version.ts'
import { before } from '../../helpers/before.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { installedProgram } from '../../helpers/debian.ts'
import { codeBlocks, section } from '../../helpers/guide.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { DatabaseClient } from '../../helpers/services/database-client.ts'
import { NamespaceServer } from '../../helpers/services/namespace-server.ts'
import { isolate, programs } from '../../helpers/services/two-servers.ts'
import { makeProgram } from '../../vm/program.ts'

requireRoot('running systemd')
await isolate(() => {
  installedProgram('libvirt-daemon', '/usr/sbin/libvirtd')
  installedProgram('libnbd-bin', '/usr/bin/nbdfuse')
  const program = makeProgram(packageRoot, 'test/helpers/services/loop-device-daemon.ts')
  process.on('exit', program.remove)
  process.env.SHOAL_TEST_PROGRAM = program.dir
})

const test = suite('branches of PostgreSQL')
const [servicesPage, branchesPage] = ['docs/operating/services.md', 'docs/operating/branches.md']
const dir = mkdtempSync(join(tmpdir(), 'shoal-branches-'))
const servers = [1, 2, 3].map(number => new NamespaceServer(number, dir))
/** The operator and the developer work on n1. The database starts on n2, which is rebooted. */
const [n1, n2] = servers as [NamespaceServer, NamespaceServer]
const client = new DatabaseClient()
const [production, branch] = ['host=10.0.0.50', 'host=10.0.0.1 port=5433']
const branchData = '/var/anna/15/main'
let token = ''

async function until(what: string, probe: () => Promise<unknown>): Promise<void> {
  let last: unknown
  const attempt = async () => {
    last = await probe().catch(thrown => new Error(String(thrown)))
    return (last !== false && !(last instanceof Error)) || undefined
  }
  if (!(await poll(300_000, 2_000, attempt))) throw new Error(`waited in vain for ${what}: ${last}`)
}

async function get<T>(server: NamespaceServer, path: string): Promise<T> {
  const curl = 'curl -fsS --unix-socket /var/lib/shoal/run/shoal.sock'
  return JSON.parse(await server.run(`${curl} http://shoal/v1/${path}`))
}

const status = () => get<Reply<'status.show'>>(n1, 'status')
const sql = async (database: string, query: string) =>
  (
    await tool(`${programs}/psql`, '-XAtqc', query, `${database} user=postgres password=test`)
  ).trim()
const asDeveloper = (script: string) =>
  n1.run(`export SHOAL_SERVER=https://10.0.0.1:8440 SHOAL_CA_FILE=/run/ca SHOAL_TOKEN=${token}
    ${script}`)

function untilRedundant(): Promise<void> {
  return until('all replicas', async () => {
    const policies = await get<Reply<'policy.list'>>(n1, 'policies')
    const peers = await get<Reply<'peer.list'>>(n1, 'peers')
    const hasAll = policies.some(one => one.name === 'default' && one.copies === 3)
    return (
      hasAll && policies.every(one => one.state === 'ok') && peers.every(one => one.state === 'up')
    )
  })
}

async function untilWriting(): Promise<void> {
  const { writes } = client
  await until('acknowledged writes', async () => client.writes > writes + 3)
  await client.verify()
}

/** Runs `use` while a second PostgreSQL serves the branch. */
async function withBranch(use: () => Promise<void>): Promise<void> {
  const settings = `-p 5433 -k /tmp -c config_file=/etc/postgresql/15/main/postgresql.conf -c data_directory=${branchData} -c external_pid_file=/tmp/anna.pid`
  const control = (command: string) =>
    `cd /; su postgres -c "${programs}/pg_ctl -D ${branchData} -t 300 ${command}"`
  await n1.run(`shoal mount dev-anna /var/anna; rm ${branchData}/postmaster.pid
    ${control(`-l /var/anna/log -o '${settings}' start`)}`)
  await use()
  await n1.run(`${control('stop')}; shoal umount /var/anna`)
}

before(test, async () => {
  await Promise.all(servers.map(one => one.boot()))
  // Three servers and two databases share this machine's processors.
  const patience = `sed -i '/^.data.$/a lease = "10s"' /etc/shoal/shoal.toml; systemctl restart shoal`
  await Promise.all(servers.map(one => one.run(patience)))
  for (const one of servers)
    await until('the daemon', () =>
      one.run('curl -sS --unix-socket /var/lib/shoal/run/shoal.sock http://shoal/readyz'),
    )
  await n1.run(`shoal cluster init --name prod --disk ${n1.disk}
    curl -fsS --unix-socket /var/lib/shoal/run/shoal.sock -X DELETE http://shoal/v1/policies/default`)
  for (const one of servers.slice(1)) {
    const joinToken = (await n1.run('shoal cluster token 2>/dev/null')).trim()
    await one.run(`echo ${joinToken} | shoal cluster join --disk ${one.disk}`)
  }
  await n1.run('shoal policy create default --replicas 3 --groups 8')
  await untilRedundant()
})

test.after(async () => {
  client.stop()
  for (const { name, log } of servers) console.log(name, log.split('\n').slice(-15).join('\n'))
  await Promise.all(servers.map(one => one.kill()))
  rmSync(dir, { recursive: true })
})

test('PostgreSQL with failover takes 15 commands', async () => {
  const [allow, create, password] = codeBlocks(servicesPage, 'Run PostgreSQL') as [
    string,
    string,
    string,
  ]
  const count = (script: string) => script.trim().split('\n').length
  const installs = section(servicesPage, 'Run PostgreSQL').match(/^ {4}apt install/gm)!.length
  assert.is(servers.length * (installs + count(allow)) + count(create) + count(password), 15)
  await Promise.all(servers.map(one => one.run(allow)))
  await n1.run(`${create.replace('100GiB', '256MiB')} shoal service set db --serve-on n2`)
  await n2.run(`printf 'test\\ntest\\n' | ${password}`)
  await sql(production, "create table orders (name text); insert into orders values ('monday')")
  await client.start()
  await untilWriting()
})

test("a developer's token branches production, and a server reboots without --force", async () => {
  const [setUp, clone] = codeBlocks(branchesPage, 'Set it up') as [string, string]
  const everyMinute = setUp.replaceAll('1d --at 02:00', '1m').replace('7d', '3m')
  const output = await n1.run(
    `shoal cluster ca >/run/ca\n${everyMinute.replace('--replicas 1', '$& --groups 8')}`,
  )
  token = output.trim().split('\n').at(-1)!
  await until('the first snapshot', () => asDeveloper(clone))
  assert.match(await asDeveloper('! shoal volume clone db dev-live 2>&1'), '--at')
  await withBranch(async () => {
    assert.is(await sql(branch, 'select name from orders'), 'monday')
    await sql(branch, "update orders set name = 'damaged'; create table experiment ()")
    await n1.run('shoal peer maintenance n2 on')
    await until('the move', async () => n2.count('postgres') === 0)
    await untilWriting()
    await n2.kill()
    await until('the absence of n2', async () =>
      (await status()).reasons.some(one => one.code === 'disposable_blocked'),
    )
    const errors = (await status()).reasons.filter(one => one.severity === 'error')
    assert.equal(errors, [])
    await untilWriting()
    await n2.boot()
    await until('the end of the maintenance', () => n1.run('shoal peer maintenance n2 off'))
    await untilRedundant()
    await until('a run that leaves the branch alone', async () =>
      (await status()).reasons.some(one => one.code === 'reset_skipped'),
    )
    assert.is(await sql(branch, 'select name from orders'), 'damaged')
  })
  assert.is(await sql(production, 'select name from orders'), 'monday')
})

test('the schedule makes the branch fresh, without any command', async () => {
  await sql(production, "insert into orders values ('tuesday')")
  const stale = (await get<Reply<'snapshot.list'>>(n1, 'snapshots?volume=db')).map(one => one.name)
  const show = () => get<Reply<'volume.show'>>(n1, 'volumes/dev-anna')
  const { id, parent } = await show()
  await until(
    'the reset',
    async () => ![...stale, parent!.snapshot].includes((await show()).parent!.snapshot),
  )
  await withBranch(async () => {
    assert.is(await sql(branch, 'select name from orders order by name'), 'monday\ntuesday')
    assert.is(await sql(branch, "select to_regclass('experiment')"), '')
  })
  await asDeveloper(codeBlocks(branchesPage, 'Reset a branch')[0]!)
  assert.is((await show()).id, id)
  await untilWriting()
})

test.run()
