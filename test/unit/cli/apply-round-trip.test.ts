// Tests cluster files where they meet other features: a dump in another cluster, the rebuild from a saved
// configuration, and limited tokens. It uses the API and the real state machine.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { ApiClient } from '../../../src/api/client.ts'
import { formatToml, parseFile, toDocument } from '../../../src/clients/apply/file.ts'
import {
  formatChange,
  neededSections,
  Planner,
  readInventory,
} from '../../../src/clients/apply/plan.ts'
import { Rebuild } from '../../../src/clients/apply/rebuild.ts'
import { ClusterRestore } from '../../../src/clients/restore/cluster.ts'
import { type ApiFixture, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { createVolume, startTenants } from '../../helpers/fixtures/tenant-fixture.ts'

const test = suite('cluster files and other features')
const started: Pick<ApiFixture, 'close'>[] = []
test.after.each(async () => {
  for (const one of started.splice(0)) await one.close()
})

async function start(): Promise<ApiFixture> {
  const fixture = await startApi(data => {
    data.state = threePeers()
    data.selfId = 1
  })
  started.push(fixture)
  return fixture
}

const credentials = 'AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=secret\n'

type Client = Pick<ApiFixture, 'api'>

async function planner({ api }: Client, text: string, ...pruned: string[]) {
  const wanted = parseFile(text)
  const current = await readInventory(api, neededSections(wanted, pruned))
  return new Planner({ wanted, current }, pruned, { api, readFile: () => credentials })
}

const plan = async (client: Client, text: string) => (await planner(client, text)).plan()

async function apply(client: Client, text: string): Promise<void> {
  for (const change of await plan(client, text)) await change.run()
  assert.equal((await plan(client, text)).map(formatChange), [])
}

const dump = async ({ api }: Client) => toDocument(await readInventory(api))

const basics = `
cluster = { rebuild_after = "20m" }
rebalance = { per_disk = 3, peer_rate = "80MiB" }
policy = [{ name = "two", replicas = 2, iops_max = 100 }]
volume = [{ name = "db", size = "1GiB", policy = "two", protect = true, labels = { a = "b" } }]
`
const everything = `${basics}
tie_breaker = { url = "operator" }
project = [{ name = "lab", volumes_max = 0, policies = ["two"] }]
schedule = [{ name = "daily", volumes = ["db"], every = "1d", keep = "7d" }]
`

test('a dump changes nothing in its cluster, and makes a new one equal', async () => {
  const [old, fresh] = [await start(), await start()]
  await apply(old, everything)
  const saved = await dump(old)
  assert.equal(await plan(old, formatToml(saved)), [])
  await apply(fresh, formatToml(saved))
  assert.equal(await dump(fresh), saved)
})

test('a file describes a branch, its expiry, its schedule and its disposable policy', async () => {
  const fixture = await start()
  const { api } = fixture
  await apply(fixture, basics)
  await api.call('snapshot.create', {
    body: { snapshots: ['db@night'], keep_ms: null, lock_ms: null, freeze: false },
  })
  const branches = (keep: string) => `
    policy = [{ name = "scratch", replicas = 1, disposable = true }]
    project = [{ name = "dev", images = ["db"] }]
    volume = [{ name = "dev-a", from = "db", at = "now", keep = "${keep}", policy = "scratch" }]
    schedule = [{ name = "refresh", project = "dev", labels = [], reset = true, every = "1d" }]`
  await apply(fixture, branches('3d'))
  await apply(fixture, branches('5d'))
  const { parent, keep_ms } = await api.call('volume.show', { params: { name: 'dev-a' } })
  assert.equal([parent?.snapshot, keep_ms], ['db@night', 5 * 86_400_000])
  assert.equal((await api.call('named_schedule.list'))[0]!.volumes, ['dev-a'])
  assert.equal(await plan(fixture, formatToml(await dump(fixture))), [])
})

test('an entry can change an export without repeating its hosts', async () => {
  const fixture = await start()
  const exported = `
    host = [{ name = "kvm", initiators = ["nqn.2026-01.test:kvm"], chap = "none" }]
    nvme_export = [{ volume = "db", peers = ["p1"], hosts = ["kvm"], enabled = false }]`
  await apply(fixture, basics + exported)
  await apply(fixture, 'nvme_export = [{ volume = "db", peers = ["p1", "p2"] }]')
})

test('a dump matches its cluster with a rate that only the API accepts', async () => {
  const { api } = await start()
  const body = { per_disk: null, per_peer: null, total: null, disk_rate: 500_000 }
  await api.call('task.set', { params: { id: 'rebalance' }, body })
  assert.equal(await plan({ api }, formatToml(await dump({ api }))), [])
})

test('a rebuild names the secret that an entry lacks, and no key of a file', async () => {
  const saved = { remote: [{ name: 'far', urls: ['https://far:8440'] }] }
  const rebuild = new Rebuild((await start()).api, JSON.stringify(saved), {
    isDryRun: true,
    takesOver: true,
  })
  const rows = [...(await rebuild.beforeVolumes()), ...(await rebuild.afterVolumes(new Set(), []))]
  assert.equal(
    rows.map(one => one.why),
    ['its token is secret and was not saved, so add it again by hand'],
  )
})

test('the dry run of a rebuild does not plan a policy that needs more servers', async () => {
  const policy = [2, 5].map(replicas => ({ name: `copies-${replicas}`, replicas }))
  const rebuild = new Rebuild((await start()).api, JSON.stringify({ policy }), {
    isDryRun: true,
    takesOver: true,
  })
  assert.equal(
    (await rebuild.beforeVolumes()).map(one => one.state),
    ['planned', 'skipped'],
  )
})

test('the dry run of a rebuild skips what needs a peer that the new cluster lacks', async () => {
  const saved = {
    portal: ['p2', 'old'].map(peer => ({ peer, address: '10.0.0.2:3260' })),
    volume: [{ name: 'db', size: '1GiB' }],
    nbd_export: [{ volume: 'db', peer: 'old' }],
    iscsi_export: [{ volume: 'db', peers: ['p2', 'old'] }],
  }
  const rebuild = new Rebuild((await start()).api, JSON.stringify(saved), {
    isDryRun: true,
    takesOver: true,
  })
  const rows = await rebuild.beforeVolumes()
  rows.push(...(await rebuild.afterVolumes(new Set(['db']), [])))
  assert.equal(
    rows.map(one => one.why ?? one.state),
    ['planned', ...Array(3).fill('peer old does not exist')],
  )
})

test('the dry run of a rebuild warns of volumes that fit only one at a time', async () => {
  const { api } = await start()
  // The local disk reports 1 GiB of free space.
  const bytes = 600 * 2 ** 20
  const warningsFor = async (...volume: { name: string; policy: string }[]) => {
    const volumes = volume.map(({ name }, at) => ({ name, id: at + 1, lineage: name }))
    const backups = volumes.map(({ name, id, lineage }) => ({
      ...{
        name: `t/${name}@s`,
        target: 't',
        volume: name,
        snapshot: 's',
        chain: name,
        sequence: 0,
      },
      ...{ state: 'ok', own: false, cluster_id: 'lost', volume_id: id, lineage, group_size: null },
      ...{ taken_at: '2030-01-01T00:00:00Z', size: 2 * bytes, data: bytes, stored: 1 },
    }))
    const document = JSON.stringify({ policy: [{ name: 'new', replicas: 3 }], volume })
    const target: Record<string, unknown> = {
      'backup.list': backups,
      'backup_target.configuration': { saved_at: '', document, volumes, present: [], mirrors: [] },
      'backup.restore': {},
    }
    const call = async (name: string, input: never) =>
      target[name] ?? api.call(name as 'peer.list', input)
    const restore = await ClusterRestore.open({ call } as ApiClient, 't', null)
    return (await restore.plan({ policy: null, encrypt: undefined, skip_damaged: false })).warnings
  }
  const [db, logs] = [
    { name: 'db', policy: 'default' },
    { name: 'logs', policy: 'new' },
  ]
  assert.equal(await warningsFor(logs), [])
  assert.match((await warningsFor(db, logs)).join(), /policy default .*not all fit.*policy new /)
})

test('a rebuild skips the entries that it cannot read, and the tie-breaker', async () => {
  const [old, fresh] = [await start(), await start()]
  await apply(old, everything)
  const newer = { host: [{ name: 'esx', colour: 'red' }], gadget: { size: 1 } }
  const rebuild = new Rebuild(fresh.api, JSON.stringify({ ...(await dump(old)), ...newer }), {
    isDryRun: false,
    takesOver: true,
  })
  const rows = await rebuild.beforeVolumes()
  await createVolume(fresh.api, 'db', { policy: 'two' })
  rows.push(...(await rebuild.afterVolumes(new Set(['db']), [])))
  const skipped = rows.filter(one => one.state === 'skipped').map(one => one.why)
  assert.equal(skipped, ['host esx: unknown key "colour"', 'unknown section "gadget"'])
  const [before, after] = [await dump(old), await dump(fresh)]
  for (const section of ['cluster', 'rebalance', 'policy', 'project', 'schedule'])
    assert.equal(after[section], before[section], section)
  assert.equal(after.tie_breaker, { url: 'none' })
})

test('in a rebuild, the schedule of a group waits only for its own members', async () => {
  const [old, fresh] = [await start(), await start()]
  await apply(old, basics)
  await createVolume(old.api, 'other')
  const selectors = {
    all: 'labels = []',
    label: 'labels = ["a=b"]',
    list: 'volumes = ["db"]',
    policy: 'policy = "two"',
  }
  const rest = 'group = true, every = "1d", keep = "7d"'
  for (const [name, selector] of Object.entries(selectors))
    await apply(old, `schedule = [{ name = "${name}", ${selector}, ${rest} }]`)
  await apply(fresh, basics)
  const rebuild = new Rebuild(fresh.api, JSON.stringify(await dump(old)), {
    isDryRun: false,
    takesOver: true,
  })
  const createdWithout = async (...awaited: string[]) => {
    const back = ['db', 'other'].filter(name => !awaited.includes(name))
    await rebuild.afterVolumes(new Set(back), awaited)
    return (await fresh.api.call('named_schedule.list')).map(one => one.name)
  }
  assert.equal(await createdWithout('db', 'other'), [])
  assert.equal(await createdWithout('other', 'unsaved'), ['list'])
  assert.equal(await createdWithout('other'), ['label', 'list', 'policy'])
  assert.equal(await createdWithout(), Object.keys(selectors))
})

test('a tie-breaker is not replaced because its address is spelled differently', async () => {
  const { api, dir } = await start()
  await apply({ api }, `tie_breaker = { url = "file://${dir}//./" }`)
  await apply({ api }, 'tie_breaker = { url = "none", endpoint = "https://s3.example.com" }')
  const { tie_breaker } = toDocument(
    parseFile('tie_breaker = { endpoint = "https://S3.example.com:443/" }'),
  )
  assert.equal(tie_breaker, { endpoint: 'https://s3.example.com' })
})

test('a tie-breaker keeps the endpoint or the URL that a file omits', async () => {
  const sent: unknown[] = []
  const current = parseFile('tie_breaker = { url = "s3://aa/b", endpoint = "https://one.test" }')
  // Only the request matters, because the daemon would test the bucket.
  const call = async (_: string, { body }: { body: Record<string, unknown> }) =>
    sent.push([body.url, body.endpoint])
  const access = { api: { call } as unknown as ApiClient, readFile: () => credentials }
  for (const key of ['url = "s3://aa/c"', 'endpoint = "https://two.test"', 'url = "operator"']) {
    const wanted = parseFile(`tie_breaker = { ${key}, peer_credentials = true }`)
    for (const change of await new Planner({ wanted, current }, [], access).plan())
      await change.run()
  }
  assert.equal(sent, [
    ['s3://aa/c', 'https://one.test'],
    ['s3://aa/b', 'https://two.test'],
    ['operator', null],
  ])
})

test('a viewer can dump, and a tenant can confirm a risk', async () => {
  const fixture = await startTenants()
  started.push(fixture)
  const { api, lab } = fixture
  const body = { name: 'audit', role: 'viewer', ttl_ms: 1e11 } as const
  const viewer = fixture.clientWith((await api.call('token.create', { body })).token)
  assert.equal(await dump({ api: viewer }), await dump({ api }))
  await createVolume(lab, 'lab-old')
  await createVolume(api, 'shop-db')
  const tenant = await planner(
    { api: lab },
    'volume = [{ name = "lab-new", size = "1MiB" }]',
    'volume',
  )
  const changes = await tenant.plan()
  assert.equal(
    changes.flatMap(one => one.risk ?? []),
    ['delete volume lab-old with its snapshots'],
  )
  assert.is(await tenant.confirmationName(), 'lab-')
  assert.is(await (await planner(fixture, '')).confirmationName(), fixture.data.state!.name)
})

const disabledEntries = {
  iscsi_export: 'hosts = ["esx"]',
  nvme_export: 'hosts = ["esx"]',
  share: 'protocol = "nfs", address = "10.0.0.50/24", allow = ["10.0.0.0/24"]',
}

/** Starts a cluster with a volume and a host. `wasServed` says whether any state has admitted a client. */
async function startWatched() {
  const fixture = await start()
  const { cluster } = fixture
  const initiators = '["iqn.2020-01.test:esx", "nqn.2020-01.test:esx"]'
  await apply(
    fixture,
    `${basics}host = [{ name = "esx", initiators = ${initiators}, chap = "none" }]`,
  )
  await cluster.change(() => ({ type: 'set_portal', peer: 2, address: '10.0.0.2:3260' }))
  // No peer serves here, and a request does not wait for one that is down.
  await fixture.mutate(state => Object.assign(state.peers[1]!, { state: 'down' }))
  const watched = { api: fixture.api, wasServed: false }
  const commit = fixture.data.apply.bind(fixture.data)
  fixture.data.apply = command => {
    const outcome = commit(command)
    const { services, iscsi } = fixture.data.state!
    watched.wasServed ||= services.some(one => one.settings.is_enabled)
    watched.wasServed ||= iscsi.targets.some(one => one.is_enabled && one.access.length > 0)
    return outcome
  }
  return watched
}

for (const [section, keys] of Object.entries(disabledEntries)) {
  test(`neither a file nor a rebuild ever serves a disabled ${section}`, async () => {
    const [old, fresh] = [await startWatched(), await startWatched()]
    await apply(old, `${section} = [{ volume = "db", peers = ["p2"], enabled = false, ${keys} }]`)
    assert.not(old.wasServed)
    const saved = await dump(old)
    await new Rebuild(fresh.api, JSON.stringify(saved), {
      isDryRun: false,
      takesOver: true,
    }).afterVolumes(new Set(['db']), [])
    assert.equal((await dump(fresh))[section], saved[section])
    assert.not(fresh.wasServed)
  })
}

test.run()
