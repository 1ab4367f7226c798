// Attaches and detaches a volume in the web console. The browser's requests for devices go to
// `LoopHosts`, so that the test also runs on a kernel without ublk and nbd.
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import type { Browser, Route } from 'playwright-core'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { openRequest } from '../../../src/api/transport.ts'
import { before } from '../../helpers/before.ts'
import { ConsoleTab, launchBrowser } from '../../helpers/clients/console-tab.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { Site } from '../../helpers/cluster/site.ts'
import { LoopHosts } from '../../helpers/platforms/loop-hosts.ts'
import { requireRoot } from '../../helpers/require-root.ts'

requireRoot('creating loop devices')
const test = suite('devices in the web console')
const site = new Site()
const hosts = new LoopHosts(site)
const device = join(hosts.linkDir('p2'), 'db0')
let browser: Browser
let tab: ConsoleTab

async function forward(route: Route, socket: string): Promise<void> {
  const request = route.request()
  const { pathname, search } = new URL(request.url())
  const head = { method: request.method(), path: pathname + search, headers: request.headers() }
  const reply = await openRequest(socket, head, request.postData() ?? '')
  await route.fulfill({ status: reply.statusCode!, body: await text(reply) })
}

/** The cluster knows a loop device as an export, and a real device as an attachment without one. */
async function showAsDevice(route: Route): Promise<void> {
  const volume = await site.api.call('volume.show', { params: { name: 'db0' } })
  const attachments = volume.attachments.map(one => ({ ...one, via: 'ublk' }))
  await route.fulfill({ json: { ...volume, attachments, exports: [] } })
}

before(test, async () => {
  await site.up('--disk-size', '256MiB', '--no-volume')
  await site.run('volume create db0 --size 16MiB')
  const socket = await hosts.listen('p1')
  browser = await launchBrowser()
  tab = await ConsoleTab.open(browser, site.peer('p1').url)
  await tab.page.route(/\/v1\/devices/, route => forward(route, socket))
  await tab.page.route(/\/v1\/volumes\/db0(\?|$)/, showAsDevice)
  const body = { name: 'olga', role: 'operator', ttl_ms: 86_400_000 } as const
  await tab.signIn((await site.api.call('token.create', { body })).token)
  await tab.go('Volumes')
  await tab.link('db0').click()
})
test.after(async () => {
  await browser?.close()
  await hosts.close()
  await site.down()
})

test('a volume is attached on the chosen peer, and the notice names its stable path', async () => {
  // The notice disappears after a few seconds, so the page records it.
  await tab.page.evaluate(`{
    const notice = document.querySelector('.notice')
    const record = () => (globalThis.firstNotice ||= notice.textContent)
    new MutationObserver(record).observe(notice, { childList: true, characterData: true, subtree: true })
  }`)
  assert.is(await tab.act('Attach db0', { Peer: 'p2' }), 'shoal attach db0 --peer p2')
  assert.is(await tab.page.evaluate('firstNotice'), `Attached db0 as ${device} on p2`)
  assert.equal(hosts.attached(), ['p2:db0'])
})

test('it is detached only after it has been unmounted', async () => {
  const dir = join(site.dir, 'mounted')
  await tool('sh', '-c', 'mkfs.ext4 -q "$0" && mount -m "$0" "$1"', device, dir)
  assert.match(await tab.act('Detach db0 on p2').catch(String), 'db0 is in use')
  await tab.button('Cancel').click()
  await tool('umount', dir)
  await tab.act('Detach db0 on p2')
  await tab.see('The volume is not in use')
  assert.equal([hosts.attached(), tab.faults], [[], []])
})

test.run()
