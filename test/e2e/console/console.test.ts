// Drives the web console of a real cluster with Debian's Chromium: signing in, one change, and a live
// update. The long tests in this folder visit every page and dialog.
import { mkdtempSync } from 'node:fs'
import { join } from 'node:path'
import type { Browser } from 'playwright-core'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { ConsoleTab, launchBrowser } from '../../helpers/clients/console-tab.ts'
import { apiOf } from '../../helpers/cluster/api.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'

const test = suite('web console')
const demo = new DemoCluster()
let browser: Browser
let tab: ConsoleTab

before(test, async () => {
  await demo.up('--disk-size', '256MiB')
  await demo.waitForCluster('three voters', 'p1', cluster => cluster.may_fail === 1)
  browser = await launchBrowser()
  tab = await ConsoleTab.open(browser, demo.peer('p1').url)
})
test.after(async () => {
  await browser?.close()
  await demo.down()
})

test('a wrong token is refused, and a valid one shows the cluster', async () => {
  await tab.signIn('shoal_wrong')
  await tab.see('The token is not valid')
  const args = ['token', 'create', 'alice', '--role', 'operator']
  await tab.signIn((await demo.json<{ token: string }>('p1', ...args)).token)
  await tab.region('Capacity of default').getByText('3 replicas').waitFor()
})

test('an operator creates a volume', async () => {
  await tab.go('Volumes')
  const command = await tab.act('Create volume', { Name: 'db0', Size: '64MiB' })
  assert.is(command, 'shoal volume create db0 --size 64MiB --policy default')
  await tab.link('db0').waitFor()
  const shown = await apiOf(demo.peer('p1').server).call('volume.show', { params: { name: 'db0' } })
  assert.is(shown.size, 64 * 2 ** 20)
})

test('a dialog and a tick do not pass to another volume of the same name', async () => {
  const api = apiOf(demo.peer('p1').server)
  const body = { name: 'tmp', size: 2 ** 20, policy: null, block_size: 512 } as const
  await api.call('volume.create', { body })
  const tick = tab.page.getByLabel('Select tmp', { exact: true })
  await tick.check()
  const isNoted = tab.page.waitForResponse('**/identities')
  await tab
    .region('Selection')
    .getByRole('button', { name: /snapshot/ })
    .click()
  await isNoted
  await api.call('volume.rename', { params: body, body: { name: 'was-tmp' } })
  await api.call('volume.create', { body })
  await tab.fill({ Name: 'mine' })
  assert.match(await tab.submit().then(String, String), 'tmp is not the one')
  assert.equal(await api.call('snapshot.list'), [])
  await tab.button('Cancel').click()
  await tab.link('was-tmp').waitFor()
  await tab.link('tmp').waitFor()
  assert.not(await tick.isChecked())
})

test('on a phone, every page is in the bar or in its menu', async () => {
  await tab.page.setViewportSize({ width: 360, height: 740 })
  await tab.go('Alerts')
  await tab.button(/^More/).click()
  await tab.page.mouse.click(180, 150)
  await tab.button(/^More/).click()
  await tab.go('History')
  const tabs = await tab.page.getByRole('navigation').getByRole('link').allTextContents()
  assert.equal(tabs, ['Overview', 'Volumes', 'Peers', 'Disks', 'Alerts'])
  await tab.page.setViewportSize({ width: 1280, height: 800 })
})

test("a volume's page makes a backup and lists it", async () => {
  await demo.json(
    'p1',
    'backup',
    'target',
    'add',
    'nas',
    `file://${mkdtempSync(join(demo.dir, 'nas'))}`,
    '--no-encrypt',
  )
  await demo.json('p1', 'schedule', 'add', 'daily', '--all', '--every', '1d', '--keep', '7d')
  await tab.go('Volumes')
  await tab.link('db0').click()
  await tab.region('Schedules').getByText('Schedule daily').waitFor()
  await tab.region('Backups').getByText('The volume is not backed up').waitFor()
  assert.is(await tab.act('Back up db0'), 'shoal backup create db0 --to nas')
  await tab
    .region('Backups')
    .getByRole('button', { name: /^Restore/ })
    .waitFor()
})

test('a killed peer appears without a reload, and explains a degraded volume', async () => {
  await tab.go('Overview')
  await demo.killAtOnce('p3')
  await tab.region('Health').getByText('Peer p3 has been down').waitFor()
  await tab.go('Volumes')
  await tab.link('db0').click()
  await tab.region('Redundancy').getByText('on p3 is unreachable').waitFor()
})

test('the page raised no exception, kept to its policy and contacted no other host', () => {
  assert.equal(tab.faults, [])
})

test('a page that fails leaves the others usable', async () => {
  // The page is opened first, because its heading is gone as soon as the reply has arrived.
  await tab.go('Overview')
  await tab.page.route('**/status', async route => {
    const { summary: _, ...incomplete } = await (await route.fetch()).json()
    await route.fulfill({ json: incomplete })
  })
  await tab.see('This page cannot be shown')
  await tab.go('Volumes')
  await tab.link('db0').waitFor()
  await tab.page.unrouteAll({ behavior: 'ignoreErrors' })
})

test('the console asks for the restart of an older daemon', async () => {
  await tab.page.route('**/version', route => route.fulfill({ json: { control: '1.2.0' } }))
  await tab.page.reload()
  await tab.see('the daemon is older than this program')
  await tab.page.unrouteAll({ behavior: 'ignoreErrors' })
})

test.run()
