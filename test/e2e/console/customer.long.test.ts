// A customer uploads an image in the web console, and visits all pages of a project's token. An administrator
// then meets what a dialog must not hide: a token that ends early, a lost disk file, and a lost quorum.
import { rmSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Browser } from 'playwright-core'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { importLabel } from '../../../src/common/labels.ts'
import { before } from '../../helpers/before.ts'
import { ConsoleTab, launchBrowser, textOf } from '../../helpers/clients/console-tab.ts'
import { noise } from '../../helpers/cluster/site.ts'
import { until } from '../../helpers/until.ts'
import { dayMs, MiB, project, Stage } from './dialogs/stage.ts'

const test = suite('a customer and an administrator in the web console')
const stage = new Stage()
const { near } = stage
const defects: string[] = []
let browser: Browser
let tab: ConsoleTab

async function signIn(name: string, rights: { role: 'operator' | 'admin'; project?: string }) {
  const { token } = await stage.call('token.create', { name, ttl_ms: 30 * dayMs, ...rights })
  await tab?.page.close()
  tab = await ConsoleTab.open(browser, near.peer('p1').url)
  tab.page.on('response', reply => reply.status() === 403 && defects.push(reply.url()))
  await tab.signIn(token)
}

const open = (path: string) => tab.page.goto(`${near.peer('p1').url}/#/${path}`)
const audit = async (subject: string) => defects.push(...(await tab.audit(subject)))

async function startUpload(name: string, content: Buffer, format = 'raw'): Promise<void> {
  const file = 'disk.img'
  writeFileSync(join(near.dir, file), content)
  await tab.button('Upload image').click()
  await tab.dialog.getByLabel(/^Image/).setInputFiles(join(near.dir, file))
  await tab.fill({ Name: name, Format: format })
  await tab.button('Upload').click()
}

before(test, async () => {
  await stage.up(3)
  browser = await launchBrowser()
  await signIn('ada', { role: 'operator', project })
})
test.after(async () => {
  await browser?.close()
  await stage.down()
})

test('an upload shows its progress, and can be cancelled and repeated', async () => {
  const content = noise(3, 8 * MiB)
  const devTools = await tab.page.context().newCDPSession(tab.page)
  const limitUploads = (uploadThroughput: number) =>
    devTools.send('Network.emulateNetworkConditions', {
      ...{ offline: false, latency: 0, downloadThroughput: -1, uploadThroughput },
    })
  await devTools.send('Network.enable')
  await limitUploads(MiB / 16)
  await startUpload('lab-vm', content)
  await tab.see(/Uploading: \d+(\.\d+)?\sKiB of 8\sMiB/)
  await audit('upload')
  await tab.button('Cancel upload').click()
  await tab.dialog.waitFor({ state: 'detached' })
  assert.equal(await near.api.call('task.list', { query: { recorded: true } }), [])
  await limitUploads(-1)
  await startUpload('lab-vm', content)
  await tab.link('lab-vm').waitFor()
  await tab.dialog.waitFor({ state: 'detached' })
  await near.assertContent('lab-vm', content)
})

test('a taken name is refused before the file is sent', async () => {
  let uploads = 0
  tab.page.on('request', request => request.url().includes('/imports/upload') && uploads++)
  await startUpload('lab-vm', stage.image)
  assert.match(await textOf(tab.dialog.getByRole('alert')), 'lab-vm already exists')
  assert.is(uploads, 0)
  await tab.button('Cancel').click()
})

test('a failed import is explained in the terms of the dialog, and stays in the list of tasks', async () => {
  await startUpload('lab-bad', stage.image, '')
  assert.match(await textOf(tab.dialog.getByRole('alert')), 'set "Format" to raw')
  await audit('failed-upload')
  await tab.button('Cancel').click()
  await tab.go('Tasks')
  for (const state of ['failed', 'done'])
    await tab.region('Finished').getByText(state, { exact: true }).waitFor()
  assert.not.match(await textOf(tab.region('Finished')), '--')
})

test("a volume's page has its size, its use and its state, and warns of an incomplete one", async () => {
  await stage.call('volume.label', { labels: { [importLabel]: 'lab-vm' } }, 'lab-vm')
  await open('volumes/lab-vm')
  await tab.see('Do not use this volume')
  assert.match(await textOf(tab.region('Properties')), /Size8\sMiBUsed8(\.\d+)?\sMiB/)
  assert.not.match(await textOf(tab.region('Properties')), 'File system')
  await audit('own-incomplete-volume')
  await stage.call('volume.label', { labels: { [importLabel]: null } }, 'lab-vm')
})

test('a granted snapshot is cloned, and each page fits and sends only what the token may', async () => {
  await tab.go('Images')
  await tab.act('Clone ubuntu@26', { Name: 'lab-web' })
  await tab.act('Take snapshot', { Name: 'first' })
  await tab.act('Export lab-web')
  await tab.act('Back up lab-web')
  await tab
    .region('Backups')
    .getByRole('button', { name: /^Restore/ })
    .waitFor()
  await audit('own-volume')
  await stage.volume('lab-old')
  await stage.call('volume.delete', undefined, 'lab-old')
  for (const page of ['volumes', 'images', 'exports', 'backups', 'backups/nas', 'tasks', 'bin']) {
    await open(page)
    await audit(`own-${page.replace('/', '-')}`)
    assert.not.match(await textOf(tab.page.getByRole('main')), /\bdemo\b|no such page/)
  }
  assert.equal([...defects.splice(0), ...tab.faults], [])
})

test('a list that is rarely refreshed soon recovers from a lost request', async () => {
  await tab.page.route(/\/v1\/.*\/nas\b/, route => route.abort())
  // A job that matches would have the list read again.
  await open('backups/nas?match=none')
  await tab.see('is not responding')
  await tab.page.unrouteAll()
  await tab.see('No backup matches')
})

test('a token that ends earlier than asked says so, and a needless renewal too', async () => {
  await signIn('root', { role: 'admin' })
  await tab.go('Tokens')
  await tab.button('Create token').click()
  await tab.fill({ Name: 'year', Lifetime: '365d' })
  await tab.button('Create').click()
  await tab.see('earlier than you asked')
  await tab.button('Done').click()
  await tab.button('Renew year').click()
  await tab.fill({ Lifetime: '1d' })
  await tab.button('Renew').click()
  await tab.dialog.getByText('Nothing was changed').waitFor()
  await tab.button('Done').click()
})

test('a lost file is created again at its old path', async () => {
  const old = (await stage.call('disk.list')).find(one => one.peer === 'p3')!
  await near.act('kill', 'p3')
  rmSync(old.path)
  await near.act('start', 'p3')
  const show = () => stage.call('disk.show', undefined, `${old.id}`)
  await until('the failure', async () => (await show()).state === 'down')
  await open(`disks/${old.id}`)
  await tab.button('Replace').click()
  await tab.fill({ Path: old.path })
  await tab.see('to create an empty file instead, fill in "Size"')
  await tab.fill({ Size: '300MiB' })
  await tab.see(`rebuild disk ${old.id}`)
  await tab.submit()
  await until('the rebuild', async () => (await show()).state === 'in')
  await near.waitFor('all replicas', ({ volumes }) => volumes.degraded === 0)
  assert.equal(
    [(await show()).size, statSync(old.path).blocks * 512 >= 300 * MiB],
    [300 * MiB, true],
  )
})

test('without a quorum, the overview counts only the disks that answer', async () => {
  await tab.go('Overview')
  await near.killAtOnce('p2', 'p3')
  await tab
    .link(/^Disks in/)
    .getByText('2 of 6')
    .waitFor()
  await tab
    .link(/^Disks in/)
    .getByText(/512\sMiB raw/)
    .waitFor()
  await tab.see('is an estimate')
  await tab
    .region('Largest volumes')
    .getByText(/^about /)
    .first()
    .waitFor()
  await audit('no-quorum')
  assert.equal([...defects, ...tab.faults], [])
})

test.run()
