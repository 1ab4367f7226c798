// Tests the behaviour of the web console that all pages share: forms, live updates, sessions, roles,
// the keyboard and a reverse proxy. The cases share one tab, which only some of them reload.
import { once } from 'node:events'
import { createServer } from 'node:http'
import { request } from 'node:https'
import type { AddressInfo } from 'node:net'
import type { Browser } from 'playwright-core'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { ConsoleTab, launchBrowser, textOf } from '../../helpers/clients/console-tab.ts'
import { apiOf } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { runShoal } from '../../helpers/run-shoal.ts'

const test = suite('web console')
const demo = new DemoCluster()
const api = () => apiOf(demo.peer('p1').server)
let browser: Browser
let tab: ConsoleTab

before(test, async () => {
  await demo.up('--disks', '2', '--disk-size', '256MiB')
  browser = await launchBrowser()
  // The console is on p2, so that it must obtain the I/O figures of the demo volume from p1.
  tab = await ConsoleTab.open(browser, demo.peer('p2').url)
})
test.after(async () => {
  await browser?.close()
  await demo.down()
})

async function createToken(name: string, role: string, ttl = '1d'): Promise<string> {
  const args = ['token', 'create', name, '--role', role, '--ttl', ttl]
  return (await demo.json<{ token: string }>('p2', ...args)).token
}

/** Keeps writing to the demo volume until `seen` resolves. */
async function writeUntil(seen: Promise<void>): Promise<void> {
  const body = { rw: 'randwrite', block_size: 4096, depth: 1, seconds: 2 } as const
  let isSeen = false
  const ended = seen.finally(() => {
    isSeen = true
  })
  while (!isSeen) await api().call('volume.bench', { params: { name: 'demo' }, body })
  await ended
}

test('the charts and the volume list show the I/O of another peer', async () => {
  await tab.signIn(await createToken('alice', 'operator'))
  await tab.see(/volumes? (is|are) working\.$/)
  await writeUntil(
    tab
      .region('IOPS')
      .getByText(/^[1-9]/)
      .first()
      .waitFor(),
  )
  await writeUntil(tab.region('Busiest volumes').getByRole('link', { name: 'demo' }).waitFor())
  await tab.region('Largest volumes').getByRole('link', { name: 'demo' }).waitFor()
})

test('a form shows an error beside its field, and keeps its input', async () => {
  const errorOf = (label: string) =>
    textOf(tab.dialog.locator('.field', { hasText: label }).getByRole('alert'))
  await tab.go('Volumes')
  await tab.button('Create volume').click()
  await tab.fill({ Name: '<b>db</b>' })
  await tab.button('Create').click()
  assert.match(await errorOf('Name'), 'Invalid volume name "<b>db</b>"')
  await tab.fill({ Name: 'demo', Size: '64MiB' })
  await tab.button('Create').click()
  assert.match(await errorOf('Name'), 'already exists')
  await tab.fill({ Name: 'db0' })
  await tab.page.waitForResponse('**/v1/volume-search*')
  await tab.page.waitForResponse('**/v1/status')
  await tab.submit()
  await tab.link('db0').click()
  await tab.button('Resize').click()
  await tab.fill({ 'New size': '32MiB' })
  await tab.page.locator('dialog button[type=submit]:enabled').waitFor()
  await tab.page.keyboard.press('Enter')
  assert.match(await errorOf('New size'), 'cannot shrink')
  await tab.fill({ 'New size': '50TiB' })
  await tab.see('that policy default can hold')
  assert.ok(await tab.page.locator('dialog button[type=submit]').isDisabled())
  await tab.fill({ 'New size': '128MiB' })
  await tab.submit()
  assert.is((await api().call('volume.show', { params: { name: 'db0' } })).size, 128 * 2 ** 20)
})

test('a deletion needs the whole name', async () => {
  await tab.button('Delete').click()
  await tab.see('recycle bin for')
  await tab.fill({ Type: 'db' })
  assert.ok(await tab.button('Delete volume').isDisabled())
  await tab.button('Cancel').click()
})

test('filters survive Back, and markup in a label is shown as text', async () => {
  const label = 'note=<i>italic</i>'
  await demo.json('p1', 'volume', 'create', 'marked', '--size', '4MiB', '--label', label)
  await tab.go('Volumes')
  await tab.page.getByRole('searchbox').fill('note=')
  await tab.see(/^1 volume$/)
  await tab.link('marked').click()
  await tab.see(label)
  assert.is(await tab.page.locator('main i').count(), 0)
  await tab.page.goBack()
  assert.is(await tab.page.getByRole('searchbox').inputValue(), 'note=')
  await tab.see(/^1 volume$/)
})

test('a page beyond the last row leads to the last page', async () => {
  await tab.go('Peers')
  await tab.page.evaluate("location.hash = '#/volumes?page=2'")
  await tab.link('marked').waitFor()
})

test('a killed peer and its recovery appear without a reload', async () => {
  await tab.go('Overview')
  await demo.act('kill', 'p3')
  await tab.region('Health').getByText('Peer p3 has been down').waitFor()
  await tab.region('Health').getByText('Details', { exact: true }).click()
  await tab.region('Health').getByText('shoal peer replace p3').first().waitFor()
  await tab.region('Recent events').getByRole('link', { name: 'peer p3' }).first().waitFor()
  await tab.go('Peers')
  await tab.region('Peer p3').locator('header').getByText('down').waitFor()
  await demo.act('start', 'p3')
  await tab.region('Peer p3').locator('header').getByText('up', { exact: true }).waitFor()
  await tab.go('Overview')
  await tab.see(/volumes? (is|are) working\.$/)
  assert.is(tab.loads, 1)
})

test('an operator sees the plan of a drain, starts it and stops it', async () => {
  const stateOf = async () => (await api().call('disk.show', { params: { id: 1 } })).state
  await tab.go('Disks')
  await tab.link(/^Disk\s1$/).click()
  await tab.button('Drain').click()
  await tab.dialog.getByText(/[1-9]\d* replicas/).waitFor()
  assert.is(await stateOf(), 'in')
  await tab.submit()
  assert.is(await stateOf(), 'draining')
  await tab.act('Stop draining')
  await tab.button('Drain').waitFor()
  await tab.go('History')
  await tab.page
    .getByRole('row', { name: /placement.change.*token alice/ })
    .first()
    .waitFor()
})

test('the console reports the loss of its own peer, and resumes', async () => {
  await demo.act('stop', 'p2')
  await tab.see('is out of date')
  await tab.page.getByRole('complementary').getByText('Unknown').waitFor()
  await demo.act('start', 'p2')
  await tab.page.getByText('is out of date').waitFor({ state: 'detached' })
  await tab.page.getByRole('complementary').getByText('Healthy').waitFor()
})

test('a session survives a reload, and ends when its token is revoked', async () => {
  await tab.page.reload()
  await tab.button('Sign out').waitFor()
  await api().call('token.revoke', { params: { name: 'alice' } })
  await tab.see('The token is not valid')
  assert.is(await tab.page.evaluate('sessionStorage.length'), 0)
})

test("a mirror's token is refused at the sign-in", async () => {
  const body = { name: 'far', role: 'mirror', ttl_ms: 86_400_000 } as const
  await tab.signIn((await api().call('token.create', { body })).token)
  await tab.see('This token cannot use the console')
  assert.is(await tab.page.evaluate('sessionStorage.length'), 0)
})

test('an expired token leads to the sign-in, and a new one back to the page', async () => {
  await tab.signIn(await createToken('brief', 'viewer', '20s'))
  await tab.go('Volumes')
  await tab.page.getByRole('searchbox').fill('marked')
  await tab.see(/expired/)
  await tab.signIn(await createToken('bob', 'viewer'))
  assert.is(await tab.page.getByRole('searchbox').inputValue(), 'marked')
})

test('a viewer is offered no action on any page', async () => {
  const names = await tab.page.getByRole('navigation').getByRole('link').allInnerTexts()
  assert.not.ok(names.includes('Tokens'))
  for (const name of names) {
    await tab.go(name.replace(/\s*\d+$/, ''))
    await tab.page.locator('.loading').first().waitFor({ state: 'detached' })
    assert.is(await tab.page.locator('span.buttons button, [type=checkbox]').count(), 0, name)
  }
})

test('an admin learns before a disk is added that its token may not do so', async () => {
  await tab.button('Sign out').click()
  await tab.signIn(await createToken('root', 'admin'))
  await tab.go('Peers')
  await tab.link('p1').click()
  await tab.button('Add disk').click()
  await tab.fill({ Path: `${demo.dir}/new.img`, Size: '256MiB' })
  await tab.dialog.getByText('api.remote_provisioning').waitFor()
  await tab.dialog.getByText(`shoal disk add ${demo.dir}/new.img --size 256MiB --peer p1`).waitFor()
})

test('under the sub-path of a reverse proxy, the keyboard alone takes a snapshot', async () => {
  const prefix = '/storage/shoal'
  const proxy = createServer((inbound, response) => {
    const { method, headers, url } = inbound
    if (!url!.startsWith(`${prefix}/`)) return void response.writeHead(404).end()
    const target = demo.peer('p1').url + url!.slice(prefix.length)
    const outbound = request(target, { method, headers, rejectUnauthorized: false }, reply => {
      reply.pipe(response.writeHead(reply.statusCode!, reply.headers))
    })
    inbound.pipe(outbound.on('error', () => response.destroy()))
    response.on('close', () => outbound.destroy())
  })
  await once(proxy.listen(0, '127.0.0.1').unref(), 'listening')
  const { port } = proxy.address() as AddressInfo
  const other = await ConsoleTab.open(browser, `http://127.0.0.1:${port}${prefix}`)
  const { keyboard } = other.page
  const tabTo = async (text: string, key = 'Tab') => {
    const focused = other.page.locator(':is(a, button):focus', { hasText: text })
    for (let presses = 0; (await focused.count()) === 0; presses++) {
      assert.ok(presses < 60, `${text} cannot be reached`)
      await keyboard.press(key)
    }
    await keyboard.press('Enter')
  }
  await other.page.locator('input:focus').waitFor()
  await keyboard.type(`${await createToken('carol', 'operator')}\n`)
  await other.see('Available space')
  await tabTo('Volumes', 'Shift+Tab')
  await other.link('marked').waitFor()
  await keyboard.type('/db0')
  await other.see(/^1 volume$/)
  await tabTo('db0')
  await other.see('The volume has no snapshots')
  await tabTo('Take snapshot')
  await other.page.locator('dialog input:focus').waitFor()
  await keyboard.type('typed\n')
  await other.see('Created snapshot db0@typed')
  await other.page.locator('button:focus', { hasText: 'Take snapshot' }).waitFor()
  assert.equal(other.faults, [])
  await other.page.close()
})

test('the instructions that demo up prints lead into the console, also a second time', async () => {
  for (const name of ['demo', 'demo-2']) {
    const { stdout } = await runShoal(['demo', 'up', '--dir', demo.dir, '--disks', '2'])
    const [, url, command] = /^web console: (https:\/\/127\.0\.0\.1\S+)\n.*\n(.*)/m.exec(stdout)!
    const other = await ConsoleTab.open(browser, new URL(url!).origin)
    await other.signIn((await tool('sh', '-c', command!)).trim())
    await other.page.locator('.user').getByText(name, { exact: true }).waitFor()
    await other.page.close()
  }
})

test('the page raised no exception, kept to its policy and contacted no other host', () => {
  assert.equal(tab.faults, [])
})

test.run()
