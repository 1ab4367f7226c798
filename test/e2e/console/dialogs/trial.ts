// Submits one dialog in a browser of the size of a phone: as it opens, and then with each field changed.
import { join } from 'node:path'
import { Parser } from '@oclif/core'
import type { Browser, Request, Route } from 'playwright-core'
import * as assert from 'uvu/assert'
import { loadCommands } from '../../../../src/cli/main.ts'
import { unchangedNotice } from '../../../../src/clients/web/data/action.ts'
import { packageRoot } from '../../../../src/common/version.ts'
import { ConsoleTab, textOf } from '../../../helpers/clients/console-tab.ts'
import { apiOf } from '../../../helpers/cluster/api.ts'
import type { DialogCase, Setup, Values } from './case.ts'
import { dayMs, project, type Stage } from './stage.ts'

/** An input of the open dialog. */
interface Input {
  name: string
  type: string
  value: string
  isRequired: boolean
  options: string[]
}

const readInputs = `[...document.querySelectorAll('dialog [name]:not([name=confirm])')].map(one => ({
  name: one.name, type: one.type, isRequired: one.required,
  value: one.type === 'checkbox' ? (one.checked ? 'on' : 'off') : one.value,
  options: [...(one.options ?? [])].map(option => option.value),
}))`
const readProse = `(() => {
  const copy = document.querySelector('dialog').cloneNode(true)
  for (const one of copy.querySelectorAll('code, textarea')) one.remove()
  return copy.textContent
})()`
/** Flags, routes, the names of the API's fields, and what JavaScript or OpenSSL print. */
const rawText = /(?<![\w-])--[a-z]\S*|\/v1\/\S*|\b\w+_ms\b|undefined|NaN|\[object|:error:/
const readOnlyPaths = /\/(identities|placement\/plan|snapshot-space|imports\/check)$/
const { commands } = await loadCommands(packageRoot, 'source')

/** Owns the tab, and signs in as each case needs. */
export class DialogTrial {
  readonly #stage: Stage
  readonly #browser: Browser
  #tab: ConsoleTab | undefined
  #signedIn = ''
  #requests: Request[] = []
  /** The requests that the token was not allowed to send. */
  #denied: string[] = []
  /** The inputs of the dialog that was opened last. */
  #inputs: Input[] = []

  constructor(stage: Stage, browser: Browser) {
    this.#stage = stage
    this.#browser = browser
  }

  /** Returns a tab in which a new token with `role` is signed in. */
  async signIn({ role, on = 'near' }: Pick<DialogCase, 'role' | 'on'>): Promise<ConsoleTab> {
    if (this.#signedIn === `${role} ${on}`) return this.#tab!
    const cluster = on === 'near' ? this.#stage.near : (await this.#stage.host()).demo
    const { server, url } = cluster.peer('p1')
    const rights = role === 'customer' ? ({ role: 'operator', project } as const) : { role }
    const body = { name: `${role}${this.#stage.newNumber()}`, ttl_ms: 30 * dayMs, ...rights }
    const { token } = await apiOf(server).call('token.create', { body })
    const tab = await this.#signedOutTab(url, on)
    await tab.signIn(token)
    await tab.page.getByRole('navigation').waitFor()
    this.#signedIn = `${role} ${on}`
    return tab
  }

  /** Returns the tab of the cluster `on`, which is the same for all cases of one trial. */
  async #signedOutTab(url: string, on: DialogCase['on']): Promise<ConsoleTab> {
    if (this.#tab) {
      await this.#tab.page.evaluate(`sessionStorage.clear(); location.hash = '#/none'`)
      await this.#tab.page.reload()
      return this.#tab
    }
    const tab = await ConsoleTab.open(this.#browser, url)
    await tab.page.setViewportSize({ width: 390, height: 844 })
    tab.page.on('request', request => isChange(request) && this.#requests.push(request))
    tab.page.on('response', reply => reply.status() === 403 && this.#denied.push(reply.url()))
    if (on === 'host') await tab.page.route(/\/v1\/volumes\/[^/]+$/, showAsDevice)
    await tab.page.evaluate(`location.hash = '#/none'`)
    this.#tab = tab
    return tab
  }

  async close(): Promise<void> {
    await this.#tab?.page.close()
  }

  /** Tries the action `id`. @throws With all submissions that have gone wrong. */
  async run(id: string, one: DialogCase): Promise<void> {
    const failures: string[] = []
    const attempt = (field: string | undefined, submit: () => Promise<void>) =>
      submit().catch(({ message, details = '' }) => {
        // The next submission starts with a page that is loaded anew.
        this.#signedIn = ''
        failures.push(`with ${field ?? 'nothing'} changed: ${message}\n${details}`)
      })
    let plain: string | undefined
    this.#inputs = []
    await attempt(undefined, async () => {
      plain = await this.#submit(id, one, undefined)
    })
    const others = this.#inputs.filter(input => !input.isRequired || input.value !== '')
    for (const { name, type, options } of others) {
      if (type === 'select-one' && options.length === 1) continue
      await attempt(name, async () => {
        const sent = await this.#submit(id, one, name)
        if (sent !== '') assert.is.not(sent, plain, `${name} is not part of the request`)
      })
    }
    if (failures.length > 0) throw new Error(failures.join('\n'))
  }

  /** Returns the requests that changed something, without the names of this submission's objects. */
  async #submit(id: string, one: DialogCase, field: string | undefined): Promise<string> {
    const tab = await this.signIn(one)
    // A page that is opened anew reads its objects at once, and this one reads none meanwhile.
    await tab.page.evaluate(`document.querySelector('dialog')?.close(); location.hash = '#/none'`)
    const name = `${project}-n${this.#stage.newNumber()}x`
    const setup = await one.prepare(this.#stage, name)
    await this.#open(tab, id, setup)
    const inputs = await tab.page.evaluate<Input[]>(readInputs)
    this.#inputs = inputs
    const values = { ...setup.required, ...changesFor(field, inputs, setup) }
    if (field === undefined) await this.#submitIncomplete(tab, inputs)
    for (const [key, value] of Object.entries(values)) await fill(tab, inputs, key, value)
    const error = await this.#finish(tab, field === undefined ? id : null)
    const expected = setup.refused?.[field ?? 'unchanged'] ?? setup.refused?.['*']
    if (expected) assert.match(error ?? 'it has succeeded', expected, `it has shown: ${error}`)
    else await this.#checkSuccess(tab, error, one.edits !== undefined && field === undefined)
    if (one.edits === true) this.#checkOnlyChanges(inputs, values)
    if (!expected) await setup.verify?.(field)
    assert.equal([tab.faults.splice(0), expected ? [] : this.#denied], [[], []])
    return expected ? '' : this.#requests.map(describe).join().replaceAll(name, '')
  }

  async #open(tab: ConsoleTab, id: string, { page, button }: Setup): Promise<void> {
    await tab.page.evaluate(`location.hash = ${JSON.stringify(`#/${page}`)}`)
    this.#requests = []
    this.#denied = []
    await tab.button(button).click()
    assert.is(await tab.dialog.getAttribute('data-action'), id)
  }

  /** A form that lacks a required value must stay open, and send nothing. */
  async #submitIncomplete(tab: ConsoleTab, inputs: Input[]): Promise<void> {
    if (!inputs.some(one => one.isRequired && one.value === '')) return
    await tab.page.evaluate(`document.querySelector('dialog [type=submit]').click()`)
    assert.equal([await tab.dialog.isVisible(), this.#requests.length], [true, 0])
  }

  /** Confirms and submits the dialog, and returns the error that it shows, if any. */
  async #finish(tab: ConsoleTab, picture: string | null): Promise<string | null> {
    const { dialog } = tab
    const alert = dialog.getByRole('alert').first()
    const submit = dialog.locator('[type=submit]:enabled')
    const confirmation = dialog.locator('[name=confirm]:invalid')
    await submit.or(alert).or(confirmation).first().waitFor()
    if (await confirmation.isVisible()) {
      const label = await textOf(dialog.getByText(/^Type .* to continue/))
      await confirmation.fill(/^Type (.*) to continue/.exec(label)![1]!)
      await submit.or(alert).first().waitFor()
    }
    await checkCommands(await textOf(dialog.locator('.command code')))
    await checkLook(tab, picture)
    if (await alert.isVisible()) return textOf(alert)
    await tab.page.evaluate(`document.querySelector('.notice').dataset.seen = '';
      new MutationObserver((_, self) => {
        const notice = document.querySelector('.notice')
        if (notice.textContent) notice.dataset.seen = notice.textContent, self.disconnect()
      }).observe(document.querySelector('.notice'), { childList: true, characterData: true, subtree: true })`)
    await submit.click()
    const done = dialog.getByRole('button', { name: 'Done' })
    await tab.page.locator('body:not(:has(dialog))').or(alert).or(done).first().waitFor()
    if (await dialog.isVisible()) await checkLook(tab, picture && `${picture}-result`)
    if (await done.isVisible()) await done.click()
    return (await alert.isVisible()) ? textOf(alert) : null
  }

  async #checkSuccess(tab: ConsoleTab, error: string | null, isIdle: boolean): Promise<void> {
    if (error !== null) throw new Error(error)
    const notice = await tab.page.evaluate<string>(
      `(one => one.dataset.seen || one.textContent)(document.querySelector('.notice'))`,
    )
    assert.is(notice === unchangedNotice, isIdle, `the notice is "${notice}"`)
    assert.is(this.#requests.length === 0, isIdle, `it has sent ${this.#requests.map(describe)}`)
  }

  #checkOnlyChanges(inputs: Input[], values: Values): void {
    const untouched = inputs.filter(one => !(one.name in values)).map(one => one.name)
    for (const request of this.#requests)
      JSON.parse(request.postData()!, (key, value) => {
        const isStated = value !== null && untouched.includes(key)
        assert.not(isStated, `it has sent the unchanged field ${key}`)
        return value
      })
  }
}

/** The cluster knows an imitated block device as an export, for which the page offers no detachment. */
async function showAsDevice(route: Route): Promise<void> {
  const reply = await route.fetch().catch(() => undefined)
  const body = (await reply?.text().catch(() => undefined))?.replaceAll(
    '"via":"export"',
    '"via":"ublk"',
  )
  // The page may have been closed meanwhile.
  await route.fulfill({ response: reply, body }).catch(() => undefined)
}

function isChange(request: Request): boolean {
  const { pathname, search } = new URL(request.url())
  if (request.method() === 'GET' || readOnlyPaths.test(pathname)) return false
  return !/dry_run(":|=)true/.test(search + request.postData())
}

/** Describes a request, without what differs for each object and each dialog. */
function describe(request: Request): string {
  const text = `${request.url()} ${request.headers()['shoal-peer']} ${request.postData()}`
  return text.replace(
    /if_id=\d+|"accept":"[^"]*"|AGE-SECRET-KEY-\w+|(disks|exports)\/\d+|192\.0\.2\.\d\d+/g,
    '',
  )
}

/** Returns the values that change `field`. */
function changesFor(field: string | undefined, inputs: Input[], { changed }: Setup): Values {
  if (field === undefined) return {}
  const { type, value, options } = inputs.find(one => one.name === field)!
  const given = changed?.[field]
  const toggled = type === 'checkbox' ? { on: 'off', off: 'on' }[value] : undefined
  const other = typeof given === 'string' ? given : (toggled ?? options.find(one => one !== value))
  const values = { [field]: other, ...(typeof given === 'object' && given) }
  assert.ok(values[field] !== undefined, 'the case has no other value for this field')
  return values as Values
}

async function fill(tab: ConsoleTab, inputs: Input[], name: string, value: string): Promise<void> {
  const input = tab.dialog.locator(`[name="${name}"]`)
  const type = inputs.find(one => one.name === name)?.type
  assert.ok(type, `the dialog has no field ${name}`)
  if (type === 'checkbox') await input.setChecked(value === 'on')
  else if (type === 'file') await input.setInputFiles(value)
  else if (type === 'select-one') await input.selectOption(value)
  else await input.fill(value)
}

/** Checks that the dialog fits, and has no raw text. With SHOAL_SCREENSHOTS=DIR it saves the `picture`. */
async function checkLook({ page }: ConsoleTab, picture: string | null): Promise<void> {
  const dir = process.env.SHOAL_SCREENSHOTS
  if (dir && picture) await page.screenshot({ path: join(dir, `dialog-${picture}.png`) })
  const prose = await page.evaluate<string>(readProse)
  assert.not.match(prose, rawText, `raw text in: ${prose}`)
  const excess = await page.evaluate<number>(
    `(one => one.scrollWidth - one.clientWidth)(document.querySelector('dialog'))`,
  )
  assert.ok(excess <= 1, 'the dialog is too wide')
}

/** Checks that the parser of the command line accepts each line. */
async function checkCommands(lines: string): Promise<void> {
  for (const line of lines.split('\n')) {
    const [, ...words] = line.match(/(?:'[^']*'|\S)+/g)!.map(word => word.replaceAll("'", ''))
    const matching = commands.filter(({ id }) => `${words.join(':')}:`.startsWith(`${id}:`))
    const command = matching.toSorted((one, other) => one.id.length - other.id.length).at(-1)
    assert.ok(command, `unknown command: ${line}`)
    const { args, baseFlags, flags, strict } = await command.load()
    const rest = words.slice(command.id.split(':').length)
    await Parser.parse(rest, { args, flags: { ...baseFlags, ...flags }, strict }).catch(error => {
      throw new Error(`${line}: ${error.message}`)
    })
  }
}
