// The operations of OpenNebula 7 on Shoal's installed scripts, with a real cluster and QEMU. A `FrontEnd`
// calls the scripts, either directly or through OpenNebula's own drivers. A process runs the scenario once.
import { readdirSync, readFileSync, readlinkSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import type { Test } from 'uvu'
import * as assert from 'uvu/assert'
import { packageRoot } from '../../../src/common/version.ts'
import { before } from '../before.ts'
import { qemuIo } from '../clients/qemu-io.ts'
import { apiOf } from '../cluster/api.ts'
import { DemoCluster, tool } from '../cluster/demo-cluster.ts'
import { buildCountingGuest, CountingGuest, countedSectors } from '../platforms/counting-guest.ts'
import { LoopHosts } from '../platforms/loop-hosts.ts'
import { requireRoot } from '../require-root.ts'
import { shoalPath } from '../run-shoal.ts'

/** The part of OpenNebula that calls the scripts. */
export interface FrontEnd {
  /** The drivers of the system datastores under which a machine migrates. */
  systems: string[]
  reportsFailedMigrations: boolean
  /** Creates `remotes`, before Shoal's scripts are installed there. */
  start(): Promise<void>
  stop(): void
  /** Runs a datastore script, and returns its output. */
  datastore(name: string, xml: string): Promise<string>
  transfer(name: string, args: string[]): Promise<unknown>
  /** `xml` is that of the machine. */
  migrate(system: string, name: string, xml: string, args: string[]): Promise<unknown>
}

requireRoot('creating loop devices')
/** The cluster. Its directory has the XML of each machine, as `ID.xml`. */
export const demo = new DemoCluster()
/** The stand-ins for `ssh`, `onevm` and the downloader. */
export const tools = join(packageRoot, 'test/tools/opennebula')
/** OpenNebula's directory of drivers. */
export const remotes = join(demo.dir, 'one/var/remotes')
/** The variables that every script needs. */
export const environment = [
  `PATH=${tools}:${dirname(shoalPath)}:${process.env.PATH}`,
  `MACHINES_DIR=${demo.dir}`,
]
const hosts = new LoopHosts(demo)
let frontEnd: FrontEnd
const api = () => apiOf(demo.peer('p1').server)
const failure = (call: Promise<unknown>) => call.then(() => 'it succeeded', String)
const elements = (fields: object): string =>
  Object.entries(fields)
    .map(([name, value]) => `<${name}><![CDATA[${value}]]></${name}>`)
    .join('')

/** Runs a script below `remotes` with `xml` as its input, and returns its output. */
export async function script(path: string, xml: string, args: string[]): Promise<string> {
  const input = Buffer.from(xml).toString('base64')
  const command = ['sh', '-c', 'echo "$0" | "$@"', input, join(remotes, path), ...args]
  return (await tool('env', ...environment, ...command)).trim()
}

/** Runs a datastore script for an image with these fields. `settings` are those of the datastore. */
export function datastore(name: string, image: object, settings: object = {}): Promise<string> {
  const template = elements({ STAGING_DIR: join(demo.dir, 'staging'), ...settings })
  const store = `<DATASTORE><DS_MAD>shoal</DS_MAD><TEMPLATE>${template}</TEMPLATE></DATASTORE>`
  const parts = `<IMAGE>${elements(image)}</IMAGE>${store}`
  return frontEnd.datastore(name, `<DS_DRIVER_ACTION_DATA>${parts}</DS_DRIVER_ACTION_DATA>`)
}

/** A machine with one disk on Shoal, and one on another datastore. */
class Machine {
  readonly id: number
  readonly #disk: object
  readonly #history: string[] = []

  constructor(id: number, disk: object, host: string) {
    this.id = id
    this.#disk = { DISK_ID: 0, TM_MAD: 'shoal', SIZE: 16, ...disk }
    this.schedule(host)
  }

  get link(): string {
    return join(demo.dir, `one/datastores/0/${this.id}/disk.0`)
  }

  get #xml(): string {
    const disks = [this.#disk, { DISK_ID: 1, TM_MAD: 'dummy', SOURCE: '/other' }]
    const history = this.#history.map(
      host => `<HISTORY>${elements({ HOSTNAME: host, DS_ID: 0 })}</HISTORY>`,
    )
    return `<VM><ID>${this.id}</ID><TEMPLATE>${disks.map(one => `<DISK>${elements(one)}</DISK>`).join('')}</TEMPLATE>
      <HISTORY_RECORDS>${history.join('')}</HISTORY_RECORDS></VM>`
  }

  schedule(host: string): void {
    this.#history.push(host)
    writeFileSync(join(demo.dir, `${this.id}.xml`), this.#xml)
  }

  on(host: string): string {
    return `${host}:${this.link}`
  }

  tm(name: string, ...args: unknown[]): Promise<unknown> {
    return frontEnd.transfer(name, [...args, this.id, 100].map(String))
  }

  /** Runs a step of a live migration, whose system datastore has the driver `system`. */
  migration(system: string, name: string, from: string, to: string): Promise<unknown> {
    const args = [from, to, dirname(this.link), `${this.id}`, '0']
    return frontEnd.migrate(system, name, this.#xml, args)
  }
}

/** Real hosts all have `/dev/shoal`, so that a link stays valid when it moves. Those of the test do not. */
const deviceOn = (peer: string, volume: string) => join(hosts.linkDir(peer), volume)

/** Adds the cases to a suite, after those that it has. The last one leaves no daemon to call. */
export function addScenario(test: Test, caller: FrontEnd): void {
  frontEnd = caller
  before(test, async () => {
    await demo.up()
    await frontEnd.start()
    await tool(join(packageRoot, 'integrations/opennebula/install'), remotes)
    const settings = `SHOAL_SERVER=unix:${await hosts.listen('p1')}\nSHOAL_PEER_MAP=10.0.0.3=p3\n`
    writeFileSync(join(remotes, 'etc/shoal.conf'), settings)
  })
  test.after(async () => {
    CountingGuest.killAll()
    frontEnd.stop()
    await hosts.close()
    await demo.down()
  })
  test('images are imported and formatted, but not from restricted directories', importsImages)
  test("the guide's token suffices for images and disks, without a socket", worksWithToken)
  for (const system of frontEnd.systems)
    test(`a machine migrates while it writes, also after failed attempts (${system})`, () =>
      migrates(system))
  test(
    'a persistent image has one user, snapshots, and copies that keep their data',
    keepsPersistentImages,
  )
  test('a machine moves away from a dead host, and deletion leaves nothing', leavesDeadHost)
}

async function importsImages(): Promise<void> {
  assert.match(await datastore('monitor', {}), /^USED_MB=\d+\nFREE_MB=[1-9]\d*\nTOTAL_MB=[1-9]\d*$/)
  const PATH = join(demo.dir, 'guest.qcow2')
  await tool('qemu-img', 'convert', '-O', 'qcow2', await buildCountingGuest(demo.dir), PATH)
  const restricted = { RESTRICTED_DIRS: '/' }
  assert.match(await failure(datastore('cp', { ID: 1, PATH }, restricted)), 'may not be copied')
  assert.match(
    await failure(datastore('cp', { ID: 1, PATH: `file://${remotes}/etc/shoal.conf` })),
    'may not be copied',
  )
  assert.match(
    await failure(datastore('cp', { ID: 1, PATH }, { SHOAL_POLCY: 'x' })),
    'unknown attribute',
  )
  assert.is(
    await datastore('cp', { ID: 1, PATH }, { ...restricted, SAFE_DIRS: demo.dir }),
    'one-1 raw',
  )
  assert.is(await datastore('mkfs', { ID: 2, SIZE: 16 }), 'one-2')
  assert.is(await datastore('mkfs', { ID: 3, SIZE: 16, FS: 'ext4' }), 'one-3')
  assert.equal(readdirSync(join(demo.dir, 'staging')), [])
}

async function worksWithToken(): Promise<void> {
  const path = join(remotes, 'etc/shoal.conf')
  const usual = readFileSync(path)
  const { url, ca_file } = demo.peer('p1')
  await demo.json('p1', 'project', 'create', 'one', '--prefix', 'one-')
  const limits = ['--role', 'operator', '--project', 'one']
  const { token } = await demo.json<{ token: string }>('p1', 'token', 'create', 'one', ...limits)
  writeFileSync(path, `SHOAL_SERVER=${url}\nSHOAL_TOKEN=${token}\nSHOAL_CA_FILE=${ca_file}\n`)
  try {
    assert.match(await datastore('monitor', {}), 'FREE_MB=')
    const PATH = join(demo.dir, 'guest.qcow2')
    assert.is(await datastore('cp', { ID: 90, PATH }), 'one-90 raw')
    assert.is(await datastore('mkfs', { ID: 91, SIZE: 16, FS: 'ext4' }), 'one-91')
    const { uri, id } = await api().call('export.create', {
      body: { volume: 'one-90', kind: 'nbd' },
    })
    await tool('qemu-img', 'compare', PATH, uri)
    await api().call('export.delete', { params: { id }, query: { force: true } })
    // This kernel has no driver for devices, so the request ends there, after the check of its token.
    const vm = new Machine(92, { SOURCE: 'one-90' }, 'p2')
    assert.not.match(await failure(vm.tm('clone', 'front:one-90', vm.on('p2'))), /token|denied/)
    await vm.tm('delete', vm.on('p2'))
    for (const ID of [90, 91]) await datastore('rm', { ID, SOURCE: `one-${ID}` })
    assert.equal(readdirSync(join(demo.dir, 'staging')), [])
  } finally {
    writeFileSync(path, usual)
  }
}

async function migrates(system: string): Promise<void> {
  const [vm, volume] = [new Machine(7, { SOURCE: 'one-1' }, 'p1'), 'one-1-vm-7-0']
  for (const _attempt of [1, 2]) await vm.tm('clone', 'front:one-1', vm.on('p1'))
  // Some system datastores clear the destination's directory, which here is also that of the source.
  const source = new CountingGuest(demo.dir, readlinkSync(vm.link))
  await source.keepsWriting()
  await vm.migration(system, 'premigrate', 'p1', 'p2')
  await vm.migration(system, 'failmigrate', 'p1', 'p2')
  const left = frontEnd.reportsFailedMigrations ? ['p1'] : ['p1', 'p2']
  assert.equal(
    hosts.attached(),
    left.map(peer => `${peer}:${volume}`),
  )
  // This attempt fails without a call of `failmigrate`.
  await vm.migration(system, 'premigrate', 'p1', '10.0.0.3')
  await vm.migration(system, 'premigrate', 'p1', 'P2.example.org')
  vm.schedule('P2.example.org')
  const target = await source.migrateTo(deviceOn('p2', volume))
  await vm.migration(system, 'postmigrate', 'p1', 'P2.example.org')
  await vm.tm('delete', vm.on('p1'))
  await target.keepsWriting()
  assert.equal(hosts.attached(), [`p2:${volume}`])
  await vm.tm('resize', vm.on('P2.example.org'), 32)
  assert.is(Number(await tool('blockdev', '--getsize64', target.disk)), 32 * 2 ** 20)
  await target.stop()
  assert.ok((await countedSectors(target.disk, demo.dir, true)) > 10)
  await vm.tm('mv', vm.on('P2.example.org'), vm.on('front'))
  assert.equal(hosts.attached(), [])
  await vm.tm('delete', vm.on('front'))
}

async function keepsPersistentImages(): Promise<void> {
  const disk = { SOURCE: 'one-2', PERSISTENT: 'YES' }
  const [vm, rival] = [new Machine(8, disk, 'p1'), new Machine(9, disk, 'p2')]
  await vm.tm('ln', 'front:one-2', vm.on('p1'))
  assert.match(await failure(rival.tm('ln', 'front:one-2', rival.on('p2'))), 'on p1')
  for (const id of [0, 1, 2]) {
    await qemuIo(vm.link, `write -P ${id + 1} 0 1M`)
    await vm.tm(id === 0 ? 'snap_create' : 'snap_create_live', vm.on('p1'), id)
  }
  await vm.tm('snap_revert', vm.on('p1'), 0)
  await qemuIo(vm.link, 'read -P 1 0 1M')
  for (const [ID, snapshot] of [
    [4, -1],
    [5, 2],
  ])
    await vm.tm('cpds', vm.on('p1'), await datastore('mkfs', { ID, FORMAT: 'save_as' }), snapshot)
  await vm.tm('snap_delete', vm.on('p1'), 2)
  await vm.tm('mvds', vm.on('p1'), 'one-2')
  await datastore('snap_revert', { SOURCE: 'one-2', TARGET_SNAPSHOT: 1 })
  assert.is(await datastore('clone', { ID: 6, PATH: 'one-2' }), 'one-6 raw')
  await datastore('snap_flatten', { SOURCE: 'one-2', TARGET_SNAPSHOT: 0 })
  await datastore('snap_delete', { SOURCE: 'one-2', TARGET_SNAPSHOT: 0 })
  assert.equal(await api().call('snapshot.list', { query: { current: true } }), [])
  for (const [SOURCE, byte] of Object.entries({ 'one-2': 1, 'one-4': 1, 'one-5': 3, 'one-6': 2 })) {
    const reader = new Machine(10, { SOURCE }, 'p2')
    await reader.tm('ln', `front:${SOURCE}`, reader.on('p2'))
    await qemuIo(reader.link, `read -P ${byte} 0 1M`)
    await reader.tm('delete', reader.on('p2'))
  }
}

async function leavesDeadHost(): Promise<void> {
  const vm = new Machine(11, { SOURCE: 'one-3' }, '10.0.0.3')
  await vm.tm('clone', 'front:one-3', vm.on('10.0.0.3'))
  assert.is(readlinkSync(vm.link), deviceOn('p3', 'one-3-vm-11-0'))
  await qemuIo(vm.link, 'write -P 9 15M 4k')
  await demo.killAtOnce('p3')
  vm.schedule('p2')
  await vm.tm('mv', vm.on('10.0.0.3'), vm.on('p2'))
  await qemuIo(deviceOn('p2', 'one-3-vm-11-0'), 'read -P 9 15M 4k')
  await tool('e2fsck', '-n', deviceOn('p2', 'one-3-vm-11-0'))
  await vm.tm('delete', vm.on('p2'))
  for (const id of [1, 2, 3, 4, 5, 6, 6]) await datastore('rm', { SOURCE: `one-${id}` })
  assert.equal(await api().call('volume.list', { query: { prefix: 'one-', active: true } }), [])
  writeFileSync(join(remotes, 'etc/shoal.conf'), `SHOAL_SERVER=${demo.peer('p3').server}\n`)
  assert.match(await failure(datastore('rm', { SOURCE: 'one-1' })), 'daemon')
}
