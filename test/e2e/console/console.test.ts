// Drives the web console of a real cluster with Debian's Chromium: signing in, one change, and a live
// update. console.long.test.ts visits every page and dialog.
import { type Browser, chromium, type Page } from 'playwright-core'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { apiOf } from '../../helpers/cluster/api.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'

const test = suite('web console')
const demo = new DemoCluster()
let browser: Browser
let page: Page
/** Exceptions, violations of the content security policy, and requests to other origins. */
const faults: string[] = []

before(test, async () => {
  await demo.up('--disk-size', '256MiB')
  await demo.waitForCluster('three voters', 'p1', cluster => cluster.may_fail === 1)
  const { url } = demo.peer('p1')
  browser = await chromium.launch({ executablePath: '/usr/bin/chromium', timeout: hangGuardMs })
  page = await browser.newPage({ ignoreHTTPSErrors: true })
  page.setDefaultTimeout(hangGuardMs)
  page.on('pageerror', error => faults.push(String(error)))
  page.on('request', request => {
    if (!request.url().startsWith(`${url}/`)) faults.push(request.url())
  })
  page.on('console', line => {
    if (/Security Policy|Trusted/.test(line.text())) faults.push(line.text())
  })
  await page.goto(url)
})
test.after(async () => {
  await browser?.close()
  await demo.down()
})

const press = (name: string) => page.getByRole('button', { name, exact: true }).click()
const open = (name: string) => page.getByRole('navigation').getByRole('link', { name }).click()
const region = (name: string) => page.getByRole('region', { name, exact: true })

async function signIn(token: string): Promise<void> {
  await page.getByLabel('Token').fill(token)
  await press('Sign in')
}

test('a wrong token is refused, and a valid one shows the cluster', async () => {
  await signIn('shoal_wrong')
  await page.getByText('The token is not valid').waitFor()
  const args = ['token', 'create', 'alice', '--role', 'operator']
  await signIn((await demo.json<{ token: string }>('p1', ...args)).token)
  await region('Usable capacity').getByText('3 replicas').waitFor()
})

test('an operator creates a volume', async () => {
  await open('Volumes')
  await press('Create volume')
  await page.getByLabel('Name').fill('db0')
  await page.getByLabel('Size').fill('64')
  await page.getByLabel('Unit').selectOption('MiB')
  await press('Create')
  await page.getByRole('link', { name: 'db0' }).waitFor()
  const shown = await apiOf(demo.peer('p1').server).call('volume.show', { params: { name: 'db0' } })
  assert.is(shown.size, 64 * 2 ** 20)
})

test('a killed peer appears without a reload', async () => {
  await open('Overview')
  await demo.killAtOnce('p3')
  await region('Health').getByText('Peer p3 is down').waitFor()
})

test('the page raised no exception, kept to its policy and contacted no other host', () => {
  assert.equal(faults, [])
})

test.run()
