// Measures the web console of a real cluster with 10,000 volumes, of which 1,000 are clones of one
// snapshot: what each page transfers, and how soon it is usable.
import type { Browser, Locator, Request } from 'playwright-core'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { ConsoleTab, launchBrowser } from '../../helpers/clients/console-tab.ts'
import { Site } from '../../helpers/cluster/site.ts'
import { sleep } from '../../helpers/sleep.ts'

const refreshBytesMax = 50_000
const usableMsMax = 1_000
const test = suite('web console with 10,000 volumes')
const site = new Site()
let browser: Browser
let tab: ConsoleTab

before(test, async () => {
  await site.up('--peers', '1', '--disk-size', '1GiB')
  for (let group = 0; group < 10; group++) {
    await site.run(`volume create image${group} --size 4MiB`)
    await site.run(`snapshot create image${group}@base`)
    const length = group === 9 ? 989 : 1_000
    const names = Array.from({ length }, (_, at) => `customer-${group}-virtual-machine-${at}`)
    const params = { name: `image${group}@base` }
    await site.api.call('volume.clone', { params, body: { names, policy: null } })
  }
  const body = { name: 'alice', role: 'admin', ttl_ms: 86_400_000 } as const
  browser = await launchBrowser()
  tab = await ConsoleTab.open(browser, site.peer('p1').url)
  await tab.signIn((await site.api.call('token.create', { body })).token)
  await tab.see('Available space')
})
test.after(async () => {
  await browser?.close()
  await site.down()
})

/** Returns the size of one reply, with its headers, to each query that the open page repeats. */
async function refreshBytes(): Promise<number> {
  const sizes = new Map<string, Promise<number>>()
  const note = (request: Request) => {
    const size = request.sizes().then(one => one.responseBodySize + one.responseHeadersSize)
    sizes.set(request.url(), size)
  }
  tab.page.on('requestfinished', note)
  // This covers the interval of all queries but those of the charts' history.
  await sleep(11_000)
  tab.page.off('requestfinished', note)
  return (await Promise.all(sizes.values())).reduce((sum, size) => sum + size, 0)
}

const pages: [string, () => Locator][] = [
  ['volumes', () => tab.page.getByText('10,000 volumes')],
  ['volumes/image0', () => tab.link('1,000 clones')],
  ['volumes?sort=-used', () => tab.page.getByText('10,000 volumes')],
  ['peers', () => tab.region('Peer p1')],
  ['volumes?parent=image0@base&page=20', () => tab.link('customer-0-virtual-machine-999')],
  ['', () => tab.region('Capacity of default')],
  ['history', () => tab.page.getByText('volume.clone').first()],
]

for (const [path, content] of pages) {
  test(`#/${path} is usable within 1 s, and a refresh transfers at most 50 kB`, async () => {
    const startMs = performance.now()
    await tab.page.evaluate(`location.hash = '#/${path}'`)
    await content().waitFor()
    const usableMs = Math.round(performance.now() - startMs)
    const bytes = await refreshBytes()
    console.log(`      usable after ${usableMs} ms, ${bytes} bytes per refresh`)
    assert.ok(bytes > 0 && bytes <= refreshBytesMax, `${bytes} bytes`)
    assert.ok(usableMs <= usableMsMax, `${usableMs} ms`)
  })
}

test.run()
