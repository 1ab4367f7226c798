// Opens the dialog of every button that a page of the console has for an object, and gives the name of that
// object to another before the dialog is submitted. No request for a change may follow. A new button on
// these pages is covered without a change here.
import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import type { Browser } from 'playwright-core'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { ConsoleTab, launchBrowser, textOf } from '../../helpers/clients/console-tab.ts'
import { createPolicy, createVolume } from '../../helpers/cluster/api.ts'
import { Site } from '../../helpers/cluster/site.ts'

const test = suite('objects that are replaced during a dialog')
const site = new Site()
let browser: Browser
let tab: ConsoleTab
let successors = 0
/** Only their own buttons get a snapshot and a schedule, because those make other dialogs refuse. */
let hasSnapshot = true

const name = 'reused'
const params = { name }
const call = (operation: string, input: object) => site.api.call(operation as never, input as never)

/** How an object called `name` is created and removed, by the page that has its buttons. */
const kinds: Record<string, { create: () => Promise<unknown>; remove: () => Promise<unknown> }> = {
  [`volumes/${name}`]: {
    create: async () => {
      await createVolume(site.api, name, 2 ** 20)
      if (!hasSnapshot) return
      await call('snapshot.create', { body: { snapshots: [`${name}@s`] } })
      const keep = [{ period_ms: 86_400_000, count: 7 }]
      await call('schedule.add', { params, body: { every_ms: 86_400_000, keep } })
    },
    remove: () => call('volume.rename', { params, body: { name: `former-${successors}` } }),
  },
  backups: {
    create: () => {
      const dir = join(site.dir, `target-${successors}`)
      mkdirSync(dir)
      return site.run(`backup target add ${name} file://${dir} --no-encrypt`)
    },
    remove: () => call('backup_target.remove', { params }),
  },
  exports: {
    create: () =>
      call('host.create', { body: { name, initiators: [`iqn.2020-01.test:${successors}`] } }),
    remove: () => call('host.delete', { params }),
  },
  policies: {
    create: () => createPolicy(site.api, name, { copies: 1, pg_count: 1 }),
    remove: () => call('policy.delete', { params }),
  },
  projects: {
    create: () => call('project.create', { body: { name } }),
    remove: () => call('project.delete', { params }),
  },
  tokens: {
    create: () => call('token.create', { body: { name, role: 'viewer' } }),
    remove: () => call('token.revoke', { params }),
  },
  alerts: {
    create: () =>
      call('alert.add_target', { body: { name, webhook: `${site.peer('p1').url}/${successors}` } }),
    remove: () => call('alert.remove_target', { params }),
  },
}

/** Valid input for the fields that have no initial value, by the start of their labels. */
const inputs: Record<string, string> = {
  Name: 'another',
  'New name': 'another',
  'New size': '2MiB',
  Labels: 'a=b',
}

before(test, async () => {
  await site.up('--peers', '1', '--disk-size', '256MiB')
  mkdirSync(join(site.dir, 'nas'))
  await site.run(`backup target add nas file://${site.dir}/nas --no-encrypt`)
  await createPolicy(site.api, 'other', { copies: 1, pg_count: 1 })
  browser = await launchBrowser()
  tab = await ConsoleTab.open(browser, site.peer('p1').url)
  const body = { name: 'alice', role: 'admin', ttl_ms: 86_400_000 } as const
  await tab.signIn((await site.api.call('token.create', { body })).token)
  await tab.page.getByRole('navigation').waitFor()
})
test.after(async () => {
  await browser?.close()
  await site.down()
})

/** Fills the open dialog, and waits until it can be submitted. */
async function complete(): Promise<void> {
  for (const [label, value] of Object.entries(inputs))
    if (await tab.dialog.getByLabel(new RegExp(`^${label}`)).count())
      await tab.fill({ [label]: value })
  for (const field of await tab.dialog.locator('input:required').all())
    if ((await field.inputValue()) === '') await field.fill('another')
  const submit = tab.dialog.locator('[type=submit]:enabled')
  const question = tab.dialog.getByText(/^Type \S+ to continue/)
  await submit.or(question).first().waitFor({ timeout: 20_000 })
  if (await question.count()) await tab.fill({ Type: (await textOf(question)).split(' ')[1]! })
  await submit.waitFor({ timeout: 20_000 })
}

for (const [page, { create, remove }] of Object.entries(kinds)) {
  test(`no dialog of the page ${page} acts on a successor`, async () => {
    const replace = async () => {
      await remove()
      successors++
      await create()
    }
    await create()
    await tab.page.goto(`${site.peer('p1').url}/#/${page}`)
    await tab.page.reload()
    const scope = page.includes('/')
      ? tab.page.getByRole('main')
      : tab.page.getByRole('row').filter({ hasText: name })
    const buttons = scope.locator('.buttons button')
    await buttons.first().waitFor()
    if (page.includes('/')) await tab.button(`Back up ${name}`).waitFor()
    await tab.page.locator('.loading').first().waitFor({ state: 'detached' })
    const labels = await buttons.evaluateAll(all =>
      all.map(one => one.ariaLabel ?? one.textContent!),
    )
    // The snapshot that the schedule takes has another name each time.
    for (const label of labels.filter(one => !/@(?!s$)/.test(one))) {
      if (hasSnapshot !== /@|^(Edit|Remove) schedule/.test(label)) {
        hasSnapshot = !hasSnapshot
        await replace()
        await tab.page.reload()
      }
      const noted = tab.page.waitForResponse('**/v1/identities')
      await tab.button(label).first().click()
      await noted
      await complete().catch(async () =>
        assert.unreachable(`${label}: ${await textOf(tab.dialog)}`),
      )
      await replace()
      const changes: string[] = []
      const record = (request: { method(): string; url(): string }) => {
        if (request.method() !== 'GET' && !request.url().endsWith('/identities'))
          changes.push(request.url())
      }
      tab.page.on('request', record)
      const error = String(await tab.submit().catch(String))
      assert.match(error, 'not the one that you were shown', `${label}: ${error}`)
      tab.page.off('request', record)
      assert.equal(changes, [], label)
      await tab.page.reload()
    }
    assert.ok(labels.length > (['backups', 'exports'].includes(page) ? 0 : 1))
    await remove()
  })
}

test('a dialog accepts no risk that its preview has not shown', async () => {
  await site.run(`disk add ${site.dir}/second --size 256MiB`)
  await site.run('policy create pair --replicas 2 --domain disk')
  await tab.page.goto(`${site.peer('p1').url}/#/policies`)
  await tab.page.reload()
  await tab.button('Edit pair').click()
  await tab.fill({ Replicas: '1' })
  await complete()
  await site.run('volume create late --size 1MiB --policy pair')
  assert.match(String(await tab.submit().catch(String)), 'which you were not shown')
})

test.run()
