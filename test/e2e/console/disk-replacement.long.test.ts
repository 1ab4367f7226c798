// An administrator replaces disks in the web console: with a reload in the middle, and at the old
// drive's path. It needs root.
import { rmSync, symlinkSync, truncateSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Browser } from 'playwright-core'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { ConsoleTab, launchBrowser } from '../../helpers/clients/console-tab.ts'
import { createVolume } from '../../helpers/cluster/api.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { noise, Site } from '../../helpers/cluster/site.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { outcomeOf } from '../../helpers/scenarios/tasks.ts'
import { until } from '../../helpers/until.ts'

requireRoot('a loop device')
process.env.SHOAL_API_REMOTE_PROVISIONING = 'true'
const test = suite('replacing disks in the web console')
const site = new Site()
const image = Buffer.alloc(4 * 2 ** 20)
let browser: Browser
let tab: ConsoleTab
let drive: string | undefined

const disksOf = async (peer: string) =>
  (await site.api.call('disk.list')).filter(one => one.peer === peer)

async function openReplacement(id: number): Promise<void> {
  await tab.page.goto(`${site.peer('p1').url}/#/disks/${id}`)
  await tab.button('Replace').click()
}

async function outcomeFor(disk: number) {
  const find = async () =>
    (await site.api.call('task.list', { query: { recorded: true } })).find(one =>
      one.id.startsWith(`replace-disk-${disk}~`),
    )
  await until('the task', async () => (await find()) !== undefined)
  return outcomeOf(site.api, (await find())!.id)
}

before(test, async () => {
  await site.up('--disk-size', '256MiB')
  await createVolume(site.api, 'db', image.length)
  await site.write('db', image, 0, noise(1, image.length))
  const body = { name: 'alice', role: 'admin', ttl_ms: 86_400_000 } as const
  browser = await launchBrowser()
  tab = await ConsoleTab.open(browser, site.peer('p1').url)
  await tab.signIn((await site.api.call('token.create', { body })).token)
})
test.after(async () => {
  await browser?.close()
  await site.down()
  if (drive) await tool('losetup', '--detach', drive)
})

test('a replacement continues after a reload, and the page shows it', async () => {
  const [old] = await disksOf('p2')
  const path = join(site.peer('p2').dir, 'new.img')
  await site.run('task pause rebalance')
  await openReplacement(old!.id)
  await tab.fill({ Path: path, Size: '256MiB' })
  await tab.see(`and then remove disk ${old!.id}`)
  await tab.submit()
  await tab.page.reload()
  await tab.go('Overview')
  await tab.see(`the replacement of disk ${old!.id}`)
  await site.run('task resume rebalance')
  assert.is((await outcomeFor(old!.id)).state, 'done')
  assert.equal(
    (await disksOf('p2')).map(one => one.path),
    [path],
  )
})

test("a blank drive at the failed disk's path takes its place, and is not removed", async () => {
  const [old] = await disksOf('p3')
  await site.act('kill', 'p3')
  rmSync(old!.path)
  await site.act('start', 'p3')
  await until('the failure', async () => (await disksOf('p3'))[0]!.state === 'down')
  const blank = `${old!.path}.blank`
  writeFileSync(blank, '')
  truncateSync(blank, old!.size)
  // The daemon would rebuild the disk on a blank file by itself, but leaves a device alone.
  drive = (await tool('losetup', '--find', '--show', blank)).trim()
  await openReplacement(old!.id)
  await tab.fill({ Path: old!.path })
  // The drive arrives only after the dialog has refused its path.
  await tab.dialog.getByRole('alert').waitFor()
  symlinkSync(drive, old!.path)
  await tab.see(`rebuild disk ${old!.id} on the blank drive`)
  await tab.submit()
  const outcome = await outcomeFor(old!.id)
  assert.equal(outcome.result, { old: old!.id, disk: old!.id }, JSON.stringify(outcome))
  await site.waitHealthy()
  const [now, ...others] = await disksOf('p3')
  assert.equal([now!.id, now!.state, now!.groups > 0, others], [old!.id, 'in', true, []])
  await site.assertContent('db', image)
})

test.run()
