// Runs two tenants in a real cluster. `lab` moves its own data, and then sends random requests to every route,
// while the writes, the snapshots and the backups of `shop` must continue. SHOAL_TENANT_SEED selects the requests.
import { mkdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ApiClient } from '../../../src/api/client.ts'
import { routes } from '../../../src/api/contract.ts'
import { toShoalError } from '../../../src/common/errors.ts'
import { before } from '../../helpers/before.ts'
import { apiOf } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { Dice } from '../../helpers/dice.ts'
import { createVolume, takeSnapshot } from '../../helpers/fixtures/tenant-fixture.ts'
import { shoalPath } from '../../helpers/run-shoal.ts'
import { type DrawnRequest, HostileTenant } from '../../helpers/scenarios/hostile-tenant.ts'
import { until } from '../../helpers/until.ts'

const test = suite('tenants')
const demo = new DemoCluster()
const MiB = 2 ** 20
const seed = Number(process.env.SHOAL_TENANT_SEED ?? 1)
const rounds = 8
/** The attack continues until each of these has succeeded, but for no more than `roundsMax`. */
const effective = [
  'volume.create',
  'volume.label',
  'volume.delete',
  'snapshot.create',
  'backup.create',
]
const roundsMax = 32
const admin = () => apiOf(demo.peers[0]!.server)
const run = (line: string) => demo.json<{ token: string }>('p1', ...line.split(' '))
let token: string

before(test, async () => {
  await demo.up('--disk-size', '256MiB')
  for (const name of ['common', 'shop']) {
    mkdirSync(join(demo.dir, name))
    await run(`backup target add ${name} file://${join(demo.dir, name)} --no-encrypt`)
  }
  await createVolume(admin(), 'debian')
  await io('debian', 'write -P 9 0 1M')
  await takeSnapshot(admin(), 'debian@base')
  const limits = '--size-max 1GiB --used-max 24MiB --volumes-max 6 --snapshots-max 8 --lock-max 10s'
  await run(`project create lab ${limits} --target common --image debian@base`)
  await run('project create shop')
  token = (await run('token create lab --role operator --project lab')).token
})
test.after(() => demo.down())

async function io(volume: string, ...commands: string[]): Promise<void> {
  const { id, uri } = await admin().call('export.create', { body: { volume, kind: 'nbd' } })
  await tool('qemu-io', '-f', 'raw', ...commands.flatMap(one => ['-c', one]), uri!)
  await admin().call('export.delete', { params: { id } })
}

/** Runs a line of a shell, in which `shoal` has the tenant's token. */
function asTenant(line: string): Promise<string> {
  const { url, ca_file } = demo.peer('p2')
  const access = [`SHOAL_SERVER=${url}`, `SHOAL_CA_FILE=${ca_file}`, `SHOAL_TOKEN=${token}`]
  return tool(
    'env',
    ...access,
    'bash',
    '-eo',
    'pipefail',
    '-c',
    line.replaceAll('shoal ', `${shoalPath} `),
  )
}

test('a tenant clones an image, sends, receives, backs up and restores it, and reads its records', async () => {
  await asTenant('shoal volume clone debian@base lab-a; shoal snapshot create lab-a@s')
  await asTenant('shoal snapshot send lab-a@s | shoal snapshot receive lab-b')
  await asTenant('shoal backup create lab-b --to common --wait')
  await asTenant('shoal backup restore common/lab-b lab-c --wait')
  await io('lab-c', 'read -P 9 0 1M')
  assert.match(await asTenant('shoal event list'), 'lab-c was restored')
  const history = await asTenant('shoal history')
  assert.equal(
    [history.includes('backup.restore'), history.includes('project.create')],
    [true, false],
  )
})

/** Sends a request, and returns whether it has succeeded. */
async function send(api: ApiClient, { name, input }: DrawnRequest): Promise<boolean> {
  const request = `${name} ${JSON.stringify(input)}`
  const outcome = await api.call(name, input).catch(toShoalError)
  const error = outcome instanceof Error ? toShoalError(outcome) : null
  const text = JSON.stringify(error ? [error.message, error.why, error.next] : outcome)
  assert.is.not(error?.code, 'internal', `${request}: ${text}`)
  // The history repeats the names that the tenant has guessed.
  const mayName = request.includes('shop-') || name === 'history.list'
  assert.not(!mayName && text.includes('shop-'), `${request}: ${text}`)
  return error === null
}

/** Waits until `shop` has a group snapshot and a backup that are later than its last write. */
async function awaitProtection(): Promise<void> {
  const sinceMs = Date.parse((await admin().call('time.show')).time)
  const isNew = (time: string | null) => time !== null && Date.parse(time) > sinceMs
  let seen: unknown
  await until('the copies of shop', async () => {
    const snapshots = await admin().call('snapshot.list', {
      query: { prefix: 'shop-', label: ['shoal.schedule=group'], usage: false },
    })
    const rows = (await admin().call('named_schedule.coverage')).filter(one =>
      one.volume.startsWith('shop-'),
    )
    seen = rows
    return (
      snapshots.filter(one => isNew(one.created_at)).length >= 2 &&
      rows.every(one => isNew(one.last_backup_at))
    )
  }).catch(thrown => assert.unreachable(`${thrown}: ${JSON.stringify(seen)}`))
}

test(`no request of one tenant stops another (seed ${seed})`, async () => {
  for (const name of ['shop-db', 'shop-log'])
    await createVolume(admin(), name, { size: 64 * MiB, labels: { app: 'shop' } })
  const every = '--label app=shop --project shop --every 5s --keep 10s'
  await run(`schedule add group ${every} --group`)
  await run(`schedule add near ${every} --to common`)
  await run('schedule add far --label app=shop --every 5s --keep 10s --to shop')
  const { uri } = await admin().call('export.create', { body: { volume: 'shop-db', kind: 'nbd' } })
  const tenant = new HostileTenant(new Dice(seed))
  const clients = demo.peers.map(
    ({ url, ca_file }) => new ApiClient({ url, token, ca: readFileSync(ca_file, 'utf8') }),
  )
  const succeeded = new Set<string>()
  const attack = async (api: ApiClient, requests: DrawnRequest[]) => {
    for (const request of requests) if (await send(api, request)) succeeded.add(request.name)
  }
  // Each route is drawn at least twice.
  const length = Math.ceil((4 * Object.keys(routes).length) / rounds / clients.length)
  const patterns = (verb: string, round: number) => ['-c', `${verb} -P ${round} ${round}M 1M`]
  const reads: string[] = []
  const missing = () => effective.filter(one => !succeeded.has(one))
  for (let round = 1; round <= (missing().length > 0 ? roundsMax : rounds); round++) {
    const attacks = clients.map(api =>
      attack(
        api,
        Array.from({ length }, () => tenant.next()),
      ),
    )
    await Promise.all([...attacks, tool('qemu-io', '-f', 'raw', ...patterns('write', round), uri!)])
    reads.push(...patterns('read', round))
    await tool('qemu-io', '-f', 'raw', ...reads, uri!)
    await awaitProtection()
    const lab = (await admin().call('project.list')).find(one => one.name === 'lab')!
    assert.ok(
      lab.volumes <= 6 && lab.size <= 1024 * MiB && lab.used_by_reservations <= 24 * MiB,
      JSON.stringify(lab),
    )
  }
  assert.equal(await admin().call('backup.list', { params: { name: 'shop' } }), [])
  await run('backup restore common/shop-db restored --wait')
  await io('restored', ...reads.filter(one => one !== '-c'))
  await io('debian', 'read -P 9 0 1M')
  assert.equal(missing(), [], 'the requests have had too little effect')
  console.log(`succeeded: ${[...succeeded].sort().join(' ')}`)
})

test.run()
