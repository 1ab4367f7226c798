// Sends every setting through every client, and through a backup and its restore. Each request is first sent
// with one invalid value, and with a thick volume that does not fit. The values derive from the tables, so a
// new setting needs no change here.
import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { pino } from 'pino'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { parseFile, toDocument } from '../../../src/clients/apply/file.ts'
import { Planner, readInventory } from '../../../src/clients/apply/plan.ts'
import { configurePolicy, configureVolume } from '../../../src/clients/web/actions/settings.ts'
import { type Action, checked, Form } from '../../../src/clients/web/data/action.ts'
import { systemClock } from '../../../src/common/clock.ts'
import { Loops } from '../../../src/common/loop.ts'
import { policySettings } from '../../../src/common/settings/policy.ts'
import {
  flagName,
  mapSettings,
  type Setting,
  type SettingTable,
} from '../../../src/common/settings/table.ts'
import { driverSettings, volumeSettings } from '../../../src/common/settings/volume.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { parameterName } from '../../../src/drivers/csi/volume-options.ts'
import { VolumeService } from '../../../src/drivers/csi/volume-service.ts'
import { VolumeDriver } from '../../../src/drivers/docker/driver.ts'
import { before } from '../../helpers/before.ts'
import { createPolicy } from '../../helpers/cluster/api.ts'
import { askData } from '../../helpers/cluster/data-socket.ts'
import { Site } from '../../helpers/cluster/site.ts'
import { until } from '../../helpers/until.ts'

const test = suite('settings')
const site = new Site()
const small = 4 * 2 ** 20
const oversized = 2 ** 33
let serial = 0

before(test, async () => {
  await site.up('--peers', '1', '--disk-size', '1GiB', '--no-volume')
  await createPolicy(site.api, 'one', { copies: 1, pg_count: 4 })
})
test.after(() => site.down())

type Values = Record<string, unknown>

/** Returns a valid value that is not the default. */
function sampleOf({ type, default: usual }: Setting): unknown {
  for (const text of ['true', 'false', '1048576', '50%', '7']) {
    try {
      if (type.parse(text, '') !== usual) return type.parse(text, '')
    } catch {
      // The text belongs to another type.
    }
  }
  throw new Error('add a valid text for the new type of values')
}

/** A thick volume cannot be compressed, so it takes two requests to send every setting. */
function volumeSamples(table: SettingTable): Values[] {
  const { thick, compress, ...others } = mapSettings(table, sampleOf)
  return [
    { thick, ...others },
    { compress, ...others },
  ]
}

function withDefaults(table: SettingTable, values: Values): Values {
  return { ...mapSettings(table, row => row.default), ...values }
}

/** Returns the values as text, under a client's names. */
function texts(values: Values, nameOf: (key: string) => string): Record<string, string> {
  return Object.fromEntries(Object.entries(values).map(([key, one]) => [nameOf(key), String(one)]))
}

async function cli(line: string, values: Values): Promise<void> {
  const flags = Object.entries(values).map(([key, value]) =>
    value === true ? `--${flagName(key)}` : `--${flagName(key)}=${value}`,
  )
  const { code, stderr } = await site.shoal('p1', ...line.split(' '), ...flags)
  if (code !== 0) throw new Error(stderr)
}

async function apply(section: string, entry: Values): Promise<void> {
  const { api } = site
  const wanted = parseFile(JSON.stringify({ [section]: [entry] }))
  const current = await readInventory(api, new Set(['volume', 'policy']))
  const planner = new Planner({ wanted, current }, [], { api, readFile: String })
  for (const change of await planner.plan()) await change.run()
}

function submit(action: Action, values: Values): Promise<unknown> {
  const inputs = action.fields!.map(({ name, initial }) => [
    name,
    values[name] === true ? checked : String(values[name] ?? initial),
  ])
  const work = { signal: new AbortController().signal, report: () => undefined }
  return action.run(site.api as never, new Form(Object.fromEntries(inputs)), work)
}

function docker(): VolumeDriver {
  const [log, clock] = [pino({ level: 'silent' }), systemClock]
  return new VolumeDriver({
    ...{ api: site.api, log, clock, loops: new Loops(clock, log), defaultSize: small },
    readState: () => askData<ClusterState>(site.peer('p1').dir, 'state.get'),
    catchUp: async () => undefined,
    selfId: () => 1,
    filePath: join(site.dir, 'docker.json'),
    mountDir: join(site.dir, 'mounts'),
  })
}

const show = (name: string) =>
  site.api.call('volume.show', { params: { name }, query: { usage: false } })
const policy = (name: string) => site.api.call('policy.show', { params: { name } })
const create = (name: string, size: number, values: Values = {}) =>
  site.api.call('volume.create', {
    body: { name, size, policy: 'one', block_size: 512, ...values },
  })

/** Sends the values through one client, for a volume of `size` bytes. */
type Send = (name: string, size: number, values: Values) => Promise<unknown>

const creations: Record<string, Send> = {
  api: create,
  cli: (name, size, values) => cli(`volume create ${name} --policy one --size ${size}B`, values),
  clone: (name, size, values) => cli(`volume clone image@s ${name} --size ${size}B`, values),
  apply: (name, size, values) =>
    apply('volume', { name, size: `${size}B`, policy: 'one', ...values }),
}

const driverCreations: Record<string, Send> = {
  docker: (name, size, values) =>
    docker().create(name, { size: `${4 * size}B`, policy: 'one', ...texts(values, flagName) }),
  csi: (name, size, values) =>
    new VolumeService(site.api, '').CreateVolume({
      name,
      capacity_range: { required_bytes: size, limit_bytes: 0 },
      volume_capabilities: [{ block: {}, mount: null, access_mode: { mode: 1 } }],
      parameters: { policy: 'one', ...texts(values, parameterName) },
      mutable_parameters: {},
      volume_content_source: null,
    }),
}

const changes: Record<string, (name: string, values: Values) => Promise<unknown>> = {
  api: (name, body) => site.api.call('volume.set', { params: { name }, body }),
  cli: (name, values) => cli(`volume set ${name}`, values),
  apply: (name, values) => apply('volume', { name, ...values }),
  console: async (name, values) => submit(configureVolume(await show(name), false), values),
}

/** Checks that `request` fails for the `expected` reason, and leaves the configuration as it was. */
async function refused(client: string, expected: RegExp, request: () => Promise<unknown>) {
  const dump = async () => toDocument(await readInventory(site.api, new Set(['volume', 'policy'])))
  const before = await dump()
  const message = await request().then(
    () => 'it was accepted',
    (thrown: Error) => thrown.message,
  )
  assert.match(message, expected, `${client}: ${message}`)
  assert.equal(await dump(), before, client)
}

const invalid = { snapshot_space_max: 'nonsense' }

async function checkCreation(client: string, send: Send, table: SettingTable): Promise<void> {
  const [thick, compressed] = volumeSamples(table) as [Values, Values]
  await refused(client, /nonsense/, () => send('never', small, { ...compressed, ...invalid }))
  await refused(client, /cannot be reserved/, () => send('never', oversized, thick))
  for (const values of [thick, compressed]) {
    const name = `${client}${++serial}`
    await send(name, small, values)
    assert.equal((await show(name)).settings, withDefaults(volumeSettings, values), client)
  }
}

test('a new volume gets every setting from every client, or is not created', async () => {
  await create('image', small)
  await site.run('snapshot create image@s')
  for (const [client, send] of Object.entries(creations))
    await checkCreation(client, send, volumeSettings)
  for (const [client, send] of Object.entries(driverCreations))
    await checkCreation(client, send, driverSettings)
})

test('every client changes every setting of a volume, or none', async () => {
  const [thick, compressed] = volumeSamples(volumeSettings) as [Values, Values]
  await create('large', oversized)
  for (const [client, send] of Object.entries(changes)) {
    await refused(client, /nonsense/, () => send('large', { ...compressed, ...invalid }))
    await refused(client, /cannot be reserved/, () => send('large', thick))
    for (const values of [thick, compressed]) {
      const { name } = await create(`changed${++serial}`, small)
      await send(name, values)
      assert.equal((await show(name)).settings, withDefaults(volumeSettings, values), client)
    }
  }
})

test('every client gives a policy every setting, or none', async () => {
  const values = mapSettings(policySettings, sampleOf)
  const shape = { copies: 1, pg_count: 1 }
  const clients: Record<string, (name: string, values: Values) => Promise<unknown>> = {
    'api-create': (name, all) =>
      site.api.call('policy.create', { body: { name, ...shape, ...all } as never }),
    'cli-create': (name, all) => cli(`policy create ${name} --replicas 1 --groups 1`, all),
    'apply-create': (name, all) => apply('policy', { name, replicas: 1, groups: 1, ...all }),
    api: (name, body) => site.api.call('policy.set', { params: { name }, body }),
    cli: (name, all) => cli(`policy set ${name}`, all),
    apply: (name, all) => apply('policy', { name, ...all }),
    console: async (name, all) => submit(configurePolicy(await policy(name)), all),
  }
  for (const [name, send] of Object.entries(clients)) {
    if (!name.endsWith('-create')) await createPolicy(site.api, name, shape)
    await refused(name, /nonsense/, () => send(name, { ...values, ...invalid }))
    await send(name, values)
    assert.equal((await policy(name)).settings, values, name)
  }
})

test('a restore brings every setting back, also one that overrides the policy', async () => {
  mkdirSync(join(site.dir, 'nas'))
  await site.run(`backup target add nas file://${join(site.dir, 'nas')} --no-encrypt`)
  const overriding = { policy: 'api', compress: false, cache: false }
  for (const values of [...volumeSamples(volumeSettings), overriding]) {
    const { name: volume, settings } = await create(`saved${++serial}`, small, values)
    await site.backUp(volume, 'nas')
    const source = { target: 'nas', volume, snapshot: null, skip_damaged: false }
    const body = { ...source, name: `${volume}-copy`, policy: null, with_settings: true }
    await site.api.call('backup.restore', { body })
    assert.equal((await show(body.name)).settings, settings)
  }
  await until(
    'the restores',
    async () => (await site.api.call('backup.status')).restores.length === 0,
  )
})

test.run()
