// A tab of Debian's Chromium that shows the web console, with the steps that its tests share.
import { execFileSync } from 'node:child_process'
import { join } from 'node:path'
import axe from 'axe-core'
import { type Browser, chromium, type Locator, type Page } from 'playwright-core'
import { packageRoot } from '../../../src/common/version.ts'
import { hangGuardMs } from '../hang-guard.ts'

const layouts = [
  { name: 'light', colorScheme: 'light', width: 1280 },
  { name: 'dark', colorScheme: 'dark', width: 1280 },
  { name: 'phone', colorScheme: 'light', width: 360 },
] as const

/** Starts the browser, after building the console if its sources have changed. */
export function launchBrowser(): Promise<Browser> {
  execFileSync(join(packageRoot, 'scripts/build-console'))
  return chromium.launch({ executablePath: '/usr/bin/chromium', timeout: hangGuardMs })
}

/** Waits for an element, and returns its text. */
export async function textOf(element: Locator): Promise<string> {
  return (await element.textContent()) ?? ''
}

/** One tab. Elements are found as a screen reader names them. */
export class ConsoleTab {
  readonly page: Page
  /** Exceptions, violations of the content security policy, and requests outside of the console. */
  readonly faults: string[] = []
  loads = 0

  private constructor(page: Page, url: string) {
    this.page = page
    page.setDefaultTimeout(hangGuardMs)
    page.on('load', () => this.loads++)
    page.on('pageerror', error => this.faults.push(String(error)))
    page.on('request', request => {
      if (!request.url().startsWith(`${url}/`)) this.faults.push(request.url())
    })
    page.on('console', line => {
      if (/Security Policy|Trusted/.test(line.text())) this.faults.push(line.text())
    })
  }

  /** Opens the console at `url`, which has no trailing slash. */
  static async open(browser: Browser, url: string): Promise<ConsoleTab> {
    const viewport = { width: 1280, height: 800 }
    const tab = new ConsoleTab(await browser.newPage({ ignoreHTTPSErrors: true, viewport }), url)
    await tab.page.goto(`${url}/`)
    return tab
  }

  get dialog(): Locator {
    return this.page.getByRole('dialog')
  }

  button(name: string | RegExp): Locator {
    return this.page.getByRole('button', { name, exact: true })
  }

  link(name: string | RegExp): Locator {
    return this.page.getByRole('main').getByRole('link', { name, exact: true }).first()
  }

  region(name: string): Locator {
    return this.page.getByRole('region', { name, exact: true })
  }

  see(text: string | RegExp): Promise<void> {
    return this.page.getByText(text).first().waitFor()
  }

  /** Opens a page through the navigation. */
  async go(name: string): Promise<void> {
    await this.page.getByRole('navigation').getByRole('link', { name }).click()
    await this.page.getByRole('heading', { name, level: 1 }).waitFor()
  }

  async signIn(token: string): Promise<void> {
    await this.page.getByLabel('Token').fill(token)
    await this.button('Sign in').click()
  }

  /** Fills the fields of the open dialog, whose labels start with the keys of `values`. */
  async fill(values: Record<string, string>): Promise<void> {
    for (const [label, value] of Object.entries(values)) {
      const field = this.dialog.getByLabel(new RegExp(`^${label}`))
      const isChoice = (await field.evaluate(element => element.tagName)) === 'SELECT'
      await (isChoice ? field.selectOption(value) : field.fill(value))
    }
  }

  /** Submits the open dialog, waits until it has closed, and throws the error that it shows instead. */
  async submit(): Promise<void> {
    const submit = this.dialog.locator('button[type=submit]:enabled')
    const failure = this.dialog.getByRole('alert').first()
    await submit.or(failure).first().waitFor()
    if (await submit.isVisible()) await submit.click()
    await this.page.locator('body:not(:has(dialog))').or(failure).first().waitFor()
    if (await failure.isVisible()) throw new Error(await textOf(failure))
  }

  /** Runs the action of a button with `values`, and returns the command that its dialog showed. */
  async act(button: string | RegExp, values: Record<string, string> = {}): Promise<string> {
    await this.button(button).click()
    await this.fill(values)
    const command = await textOf(this.dialog.locator('.command code'))
    await this.submit()
    return command
  }

  /**
   * Returns what axe-core finds in each layout, and content that is wider than the window. With
   * SHOAL_SCREENSHOTS=DIR it also saves a picture of each.
   */
  async audit(subject: string): Promise<string[]> {
    const { page } = this
    const defects: string[] = []
    await page.locator('.loading').first().waitFor({ state: 'detached' })
    await page.locator('.notice:not(:empty)').waitFor({ state: 'detached' })
    for (const { name, colorScheme, width } of [...layouts].reverse()) {
      await page.emulateMedia({ colorScheme })
      await page.setViewportSize({ width, height: 800 })
      const found = await this.violations()
      const overflowing = await page.evaluate<string[]>(
        `[...document.querySelectorAll('html, dialog, .card')]
        .filter(one => one.scrollWidth > one.clientWidth + 1)
        .map(one => 'too wide: ' + one.innerText.slice(0, 40))`,
      )
      defects.push(...[...found, ...overflowing].map(text => `${subject}, ${name}: ${text}`))
      const dir = process.env.SHOAL_SCREENSHOTS
      if (dir) await page.screenshot({ path: join(dir, `${name}-${subject}.png`), fullPage: true })
    }
    return defects
  }

  /** Returns the serious and critical violations that axe-core finds in what is shown. */
  async violations(): Promise<string[]> {
    await this.page.evaluate(`void (globalThis.axe || (() => { ${axe.source} })())`)
    // Preloading would fetch the style sheets in a way that the content security policy forbids.
    const { violations } = await this.page.evaluate<axe.AxeResults>('axe.run({ preload: false })')
    return violations
      .filter(({ impact }) => impact === 'serious' || impact === 'critical')
      .flatMap(({ id, nodes }) => nodes.map(node => `${id}: ${node.html} ${node.failureSummary}`))
  }
}
