// Checks that the previews, states and errors of the web console match what the cluster does.
import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import type { Browser } from 'playwright-core'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Reply } from '../../../src/api/contract.ts'
import { before } from '../../helpers/before.ts'
import { ConsoleTab, launchBrowser, textOf } from '../../helpers/clients/console-tab.ts'
import { createPolicy, createVolume } from '../../helpers/cluster/api.ts'
import { noise, Site } from '../../helpers/cluster/site.ts'
import { freeAddress } from '../../helpers/free-address.ts'

const test = suite('the console shows what is true')
const site = new Site()
const MiB = 2 ** 20
let browser: Browser
let tab: ConsoleTab

before(test, async () => {
  await site.up('--disk-size', '256MiB')
  await createPolicy(site.api, 'two', { copies: 2, min_in_sync: 1, pg_count: 8 })
  await createVolume(site.api, 'db', 32 * MiB, 'two')
  await createVolume(site.api, 'unwritten', 32 * MiB)
  await site.write('db', Buffer.alloc(32 * MiB), 0, noise(1, 32 * MiB))
  browser = await launchBrowser()
  tab = await ConsoleTab.open(browser, site.peer('p1').url)
  const body = { name: 'alice', role: 'admin', ttl_ms: 86_400_000 } as const
  await tab.signIn((await site.api.call('token.create', { body })).token)
})
test.after(async () => {
  await browser?.close()
  await site.down()
})

const fact = (name: string) => tab.dialog.locator(`dt:text-is("${name}") + dd`).last()
const open = (path: string) => tab.page.goto(`${site.peer('p1').url}/#/${path}`)

test('a preview tells what keeps the data from what keeps the writes going', async () => {
  await tab.go('Policies')
  await tab.button('Edit two').click()
  await tab.fill({ 'Writes need': '2' })
  await fact('Writes need').getByText('1 → 2').waitFor()
  assert.is(await textOf(fact('Data survives the loss of')), '1 disk, or 1 peer')
  assert.is(await textOf(fact('Writes survive the loss of')), '1 disk, or 1 peer → nothing')
  // Three replicas with one for a write would survive two peers, but the quorum does not.
  const printed = await site.run('policy set two --replicas 3 --min-in-sync 1 --dry-run')
  assert.match(printed, /^two .*-> 2 disks, or 2 peers +1 disk, or 1 peer -> 2 disks, or 1 peer$/m)
})

test('a preview counts the data of its own policy', async () => {
  await tab.fill({ 'Writes need': '', Replicas: '3' })
  await fact('Data')
    .getByText(/^32(\.\d+)?\sMiB$/)
    .waitFor()
})

test('an error names the field by its label', async () => {
  await tab.fill({ Replicas: '9' })
  await tab.see('"Replicas" must be at most 7')
  assert.not.match(await textOf(tab.dialog), /change\.change|openapi/)
  await tab.button('Cancel').click()
})

test('a failed test marks its alert target', async () => {
  await tab.go('Alerts')
  await tab.act('Add webhook', { Name: 'chat', URL: `http://${await freeAddress()}/hook` })
  assert.match(await tab.act('Test chat').catch(String), 'cannot deliver')
  await tab.button('Cancel').click()
  await tab.region('Targets').getByText('failed', { exact: true }).waitFor()
})

test('a schedule takes a time of day', async () => {
  await open('volumes/db')
  await tab.act('Add schedule to db', { Every: '1d', 'Time of day': '02:30', Keep: '7d' })
  const added = await site.api.call('named_schedule.show', { params: { name: 'db-1d' } })
  assert.equal([added.at, added.volumes], ['02:30', ['db']])
  await tab.see('at 02:30')
  await tab.act('Remove schedule db-1d')
  assert.equal(await site.api.call('named_schedule.list'), [])
})

test("a phone shows a snapshot's time and an export's address", async () => {
  await site.run('snapshot create unwritten@s')
  await site.run('export create unwritten')
  await tab.page.setViewportSize({ width: 390, height: 800 })
  await open('volumes/unwritten')
  await tab
    .region('Snapshots')
    .getByRole('rowheader')
    .getByText(/\d\d:\d\d:\d\d/)
    .waitFor()
  await open('exports')
  await tab.page.getByRole('rowheader').getByText('nbd+unix:///unwritten').waitFor()
  assert.equal(await tab.audit('exports'), [])
  await tab.page.setViewportSize({ width: 1280, height: 800 })
})

test("a target's open page shows a new backup", async () => {
  mkdirSync(join(site.dir, 'nas'))
  await site.run(`backup target add nas file://${site.dir}/nas --no-encrypt`)
  await open('backups/nas')
  await tab.see(/no backups/i)
  await site.backUp('unwritten', 'nas')
  await tab.page.getByRole('row').getByText('unwritten').first().waitFor({ timeout: 60_000 })
})

test('a disk that is being rebuilt is not shown as failed', async () => {
  // A small disk is in that state only for a moment.
  await tab.page.route('**/v1/disks/1', async route => {
    const disk = await site.api.call('disk.show', { params: { id: 1 } })
    await route.fulfill({ json: { ...disk, state: 'unfit' } })
  })
  await open('disks/1')
  await tab.see('being rebuilt from the other replicas')
  await tab.button('Drain').waitFor()
  assert.is(await tab.page.getByRole('alert').count(), 0)
})

test('a reply that cannot be refreshed is marked', async () => {
  await open('peers')
  await tab.link('p2').waitFor()
  await tab.page.route('**/v1/peers', route => route.abort())
  await tab.see('Parts of this page are out of date')
  await tab.page.unroute('**/v1/peers')
  await tab.page.getByText('out of date').waitFor({ state: 'detached' })
  assert.equal(tab.faults, [])
})

test('a customer must complete a name, and an edit keeps the rest of a schedule', async () => {
  await site.api.call('project.create', { body: { name: 'lab', prefix: null } })
  const body = { name: 'ada', role: 'operator', project: 'lab', ttl_ms: 86_400_000 } as const
  await tab.page.close()
  tab = await ConsoleTab.open(browser, site.peer('p1').url)
  await tab.signIn((await site.api.call('token.create', { body })).token)
  await tab.button('Create volume').first().click()
  await tab.fill({ Size: '1MiB' })
  assert.is(await tab.dialog.locator('[name=name]:invalid').count(), 1)
  await tab.fill({ Name: 'lab-db' })
  await tab.submit()

  const params = { name: 'lab-db' }
  const daily = { every_ms: 86_400_000, keep: [{ period_ms: 86_400_000, count: 7 }] }
  await site.api.call('schedule.add', { params, body: daily })
  await open('volumes/lab-db')
  await tab.button('Edit schedule 1d').click()
  await site.api.call('schedule.add', {
    params,
    body: { ...daily, lock_ms: 60_000, replace: true },
  })
  await tab.fill({ Keep: '9d' })
  await tab.submit()
  const [{ keep, lock_ms }] = (await site.api.call('volume.show', { params })).schedules as [
    Reply<'schedule.add'>,
  ]
  assert.equal([keep[0]!.count, lock_ms, tab.faults], [9, 60_000, []])
})

test.run()
