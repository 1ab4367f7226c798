// Drives the web console of a real demo cluster with Debian's Chromium. The cases share one page,
// which is reloaded only by the cases that test a reload.
import { execFileSync } from 'node:child_process'
import { join } from 'node:path'
import { type Browser, chromium, type Page } from 'playwright-core'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { packageRoot } from '../../../src/common/version.ts'
import { before } from '../../helpers/before.ts'
import { apiOf } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { runShoal } from '../../helpers/run-shoal.ts'

const test = suite('web console')
const demo = new DemoCluster()
const api = () => apiOf(demo.peer('p1').server)
let browser: Browser
let page: Page
let pageLoads = 0
/** Exceptions, violations of the content security policy, and requests to other origins. */
const faults: string[] = []

before(test, async () => {
  execFileSync(join(packageRoot, 'scripts/build-console'))
  await demo.up('--disks', '2', '--disk-size', '256MiB')
  // The console is on p2, so that it must obtain the I/O figures of the demo volume from p1.
  const url = demo.peer('p2').url!
  browser = await chromium.launch({ executablePath: '/usr/bin/chromium' })
  page = await browser.newPage({ ignoreHTTPSErrors: true })
  page.setDefaultTimeout(hangGuardMs)
  page.on('load', () => pageLoads++)
  page.on('pageerror', error => faults.push(String(error)))
  page.on('request', one => one.url().startsWith(`${url}/`) || faults.push(one.url()))
  page.on('console', one => /Security Policy|Trusted/.test(one.text()) && faults.push(one.text()))
  await page.goto(url)
})
test.after(async () => {
  await browser?.close()
  await demo.down()
})

const button = (name: string) => page.getByRole('button', { name, exact: true })
const open = (name: string) => page.getByRole('navigation').getByRole('link', { name }).click()
const see = (text: string | RegExp) => page.getByText(text).first().waitFor()
const region = (name: string) => page.getByRole('region', { name, exact: true })

async function signIn(token: string): Promise<void> {
  await page.getByLabel('Token').fill(token)
  await button('Sign in').click()
}

async function createToken(name: string, role: string): Promise<string> {
  return (await demo.json<{ token: string }>('p2', 'token', 'create', name, '--role', role)).token
}

test('a wrong token is refused, and a valid one shows the healthy cluster', async () => {
  await signIn('shoal_wrong')
  await see('The token is not valid')
  await signIn(await createToken('alice', 'operator'))
  await see('The cluster is healthy')
  await region('Usable capacity').getByText('3 replicas').waitFor()
})

test('the charts show the I/O of another peer', async () => {
  const body = { rw: 'randwrite', block_size: 4096, depth: 1, seconds: 2 } as const
  const writes = region('IOPS').locator('.write dd', { hasText: /^[1-9]/ })
  let isSeen = false
  const seen = writes.waitFor().finally(() => {
    isSeen = true
  })
  while (!isSeen) await api().call('volume.bench', { params: { name: 'demo' }, body })
  await seen
})

test('an operator creates, resizes, deletes and restores a volume', async () => {
  const sizeOf = async () => (await api().call('volume.list')).find(one => one.name === 'db0')?.size
  await open('Volumes')
  await button('Create volume').click()
  await page.getByLabel('Name').fill('<b>db</b>')
  await button('Create').click()
  await see('Invalid volume name "<b>db</b>"')
  await page.getByLabel('Name').fill('db0')
  await page.getByLabel('Size').fill('64')
  await page.getByLabel('Unit').selectOption('MiB')
  // The input must survive a refresh of the page's data.
  await page.waitForResponse('**/v1/volumes')
  await page.waitForResponse('**/v1/status')
  await button('Create').click()
  await page.getByRole('link', { name: 'db0' }).click()
  assert.is(await sizeOf(), 64 * 2 ** 20)

  await button('Resize').click()
  await page.getByLabel('New size').fill('32')
  await page.keyboard.press('Enter')
  await see('cannot shrink')
  await page.getByLabel('New size').fill('128')
  await page.keyboard.press('Enter')
  await region('Properties')
    .getByText(/128\sMiB/)
    .waitFor()
  assert.is(await sizeOf(), 128 * 2 ** 20)

  await button('Delete').click()
  await page.getByLabel('to continue').fill('db')
  assert.ok(await button('Delete volume').isDisabled())
  await page.getByLabel('to continue').fill('db0')
  await button('Delete volume').click()
  await see('Deleted volume db0')
  const gone = await api()
    .call('volume.show', { params: { name: 'db0' } })
    .catch(String)
  assert.match(String(gone), 'is in the recycle bin')
  await page.getByRole('button', { name: /^Restore db0~/ }).click()
  await button('Restore volume').click()
  await see('Restored volume db0')
  await api().call('volume.delete', { params: { name: 'db0' }, query: { purge: true } })
})

test('an operator takes, clones and deletes a snapshot', async () => {
  await page.getByRole('link', { name: 'demo', exact: true }).click()
  await see('The volume has no snapshots')
  await button('Take snapshot').click()
  await page.getByRole('dialog').getByLabel('Name').fill('monday')
  await button('Create').click()
  await button('Clone demo@monday').click()
  await page.getByLabel('Name of the new volume').fill('copy')
  await button('Create').click()
  await region('Snapshots').getByRole('cell', { name: 'copy' }).waitFor()
  await button('Delete demo@monday').click()
  await page.getByLabel('to continue').fill('demo@monday')
  await button('Delete snapshot').click()
  await see('The volume has no snapshots')
  const { parent } = await api().call('volume.show', { params: { name: 'copy' } })
  assert.equal(parent, {
    snapshot: 'demo@monday',
    deleted: true,
    flattening: false,
    weaker_policy: null,
  })
  await open('Volumes')
})

test('markup in a label is shown as text', async () => {
  const label = 'note=<i>italic</i>'
  await demo.json('p1', 'volume', 'create', 'marked', '--size', '4MiB', '--label', label)
  await page.getByRole('link', { name: 'marked' }).click()
  await see(label)
  assert.is(await page.locator('main i').count(), 0)
})

test('a killed peer and its recovery appear without a reload', async () => {
  await open('Overview')
  await demo.act('kill', 'p3')
  await region('Health').getByText('Peer p3 is down').waitFor()
  await region('Health').getByText('shoal peer remove p3').first().waitFor()
  await region('Recent events').getByText(/p3/).first().waitFor()
  await open('Topology')
  await region('Peer p3').locator('header').getByText('down').waitFor()
  await demo.act('start', 'p3')
  await region('Peer p3').locator('header').getByText('up', { exact: true }).waitFor()
  await open('Overview')
  await see('The cluster is healthy')
  assert.is(pageLoads, 1)
})

test('an operator sees the plan of a drain, starts it and cancels it', async () => {
  const stateOf = async () => (await api().call('disk.show', { params: { id: 1 } })).state
  await open('Topology')
  await button('Drain disk 1').click()
  await see(/[1-9]\d* replicas/)
  assert.is(await stateOf(), 'in')
  await button('Drain disk').click()
  await button('Stop draining disk 1').click()
  assert.is(await stateOf(), 'draining')
  await button('Stop draining').click()
  await button('Drain disk 1').waitFor()
  await open('Events')
  await button('History').click()
  await see('alice ran placement.change')
})

test('the console reports the loss of its own peer, and resumes', async () => {
  await demo.act('stop', 'p2')
  await see('is out of date')
  await page.getByRole('complementary').getByText('Unknown').waitFor()
  await demo.act('start', 'p2')
  await page.getByText('is out of date').waitFor({ state: 'detached' })
  await page.getByRole('complementary').getByText('Healthy').waitFor()
})

test('a session survives a reload, and ends when its token is revoked', async () => {
  await page.reload()
  await button('Sign out').waitFor()
  await api().call('token.revoke', { params: { name: 'alice' } })
  await see('The token is not valid')
  assert.is(await page.evaluate('sessionStorage.length'), 0)
})

test('the instructions that demo up prints lead into the console, also a second time', async () => {
  const tab = await browser.newPage({ ignoreHTTPSErrors: true })
  tab.setDefaultTimeout(hangGuardMs)
  for (const name of ['demo', 'demo-2']) {
    const { stdout } = await runShoal(['demo', 'up', '--dir', demo.dir, '--disks', '2'])
    const [, url, command] = /^web console: (https:\/\/127\.0\.0\.1\S+)\n.*\n(.*)/m.exec(stdout)!
    await tab.goto(url!)
    await tab.getByLabel('Token').fill((await tool('sh', '-c', command!)).trim())
    await tab.keyboard.press('Enter')
    await tab.locator('.user').getByText(name, { exact: true }).waitFor()
    await tab.getByRole('button', { name: 'Sign out' }).click()
  }
  await tab.close()
})

test('a viewer has no actions, and every page fits a phone', async () => {
  await page.setViewportSize({ width: 360, height: 740 })
  await signIn(await createToken('bob', 'viewer'))
  const pages = { Overview: 'provisioned', Topology: 'Disk 1', Volumes: 'marked', Events: 'alice' }
  for (const [name, text] of Object.entries(pages)) {
    await open(name)
    await see(text)
    assert.is(await page.getByRole('button', { name: /Create|Drain/ }).count(), 0, name)
    assert.is(await page.evaluate('document.documentElement.scrollWidth'), 360, name)
  }
})

test('the page raised no exception, kept to its policy and contacted no other host', () => {
  assert.equal(faults, [])
})

test.run()
