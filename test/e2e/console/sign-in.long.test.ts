// Signs in to a real cluster through a real OpenID Connect provider, with Chromium and with `shoal login`.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { Browser } from 'playwright-core'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ApiClient } from '../../../src/api/client.ts'
import type { Contract } from '../../../src/api/contract.ts'
import { before } from '../../helpers/before.ts'
import { ConsoleTab, launchBrowser, textOf } from '../../helpers/clients/console-tab.ts'
import { apiOf } from '../../helpers/cluster/api.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { clientSecret, newSigningKey, OidcProvider } from '../../helpers/oidc-provider.ts'
import { runShoal, shoalPath } from '../../helpers/run-shoal.ts'
import { until } from '../../helpers/until.ts'

const test = suite('sign-in')
const demo = new DemoCluster()
const dir = mkdtempSync(join(tmpdir(), 'shoal-sign-in-'))
const provider = new OidcProvider({ alice: ['staff', 'storage'], bob: ['lab'], eve: ['staff'] })
let browser: Browser
let tab: ConsoleTab
/** The requests with which the console has redeemed codes. */
const redemptions: Contract['sign_in.finish_browser']['body'][] = []

const p1 = () => demo.peer('p1')
const local = () => apiOf(p1().server)
const remote = (token?: string) =>
  new ApiClient({ url: p1().url, ca: readFileSync(p1().ca_file, 'utf8'), token })
const tokenOfTab = () => tab.page.evaluate<string>('sessionStorage.getItem("shoal.token")')
const tokenNames = async () => (await local().call('token.list')).map(one => one.name)
const proceed = () => tab.button('Continue with 127.0.0.2').click()

/** Signs in as another user, who has no session with the provider. */
async function signInAs(user: string): Promise<void> {
  await tab.page.context().clearCookies()
  await proceed()
  await provider.logIn(tab.page, user)
}

async function signOut(): Promise<void> {
  await tab.button('Sign out').click()
  await until('the revocation', async () => (await tokenNames()).length === 0)
}

before(test, async () => {
  await provider.listen(dir)
  writeFileSync(join(dir, 'secret'), `${clientSecret}\n`)
  Object.assign(process.env, {
    NODE_EXTRA_CA_CERTS: provider.certificate,
    SHOAL_OIDC_ISSUER: provider.issuer,
    SHOAL_OIDC_CLIENT_SECRET_FILE: join(dir, 'secret'),
    SHOAL_OIDC_GROUPS: JSON.stringify({ storage: 'admin', lab: 'operator:lab' }),
  })
  await demo.up('--peers', '1', '--disk-size', '256MiB')
  provider.configure(`${p1().url}/`)
  browser = await launchBrowser()
  tab = await ConsoleTab.open(browser, p1().url)
  // The provider's pages refer to a font on the internet.
  await tab.page.route(/^https:\/\/(?!127\.)/, route => route.abort())
  tab.page.on('request', request => {
    if (request.url().endsWith('/browser/finish')) redemptions.push(request.postDataJSON())
  })
})
test.after(async () => {
  await browser?.close()
  provider.close()
  await demo.down()
  rmSync(dir, { recursive: true })
})

test('a user without a listed group is refused, and the history says who it was', async () => {
  await signInAs('eve')
  await tab.see('User eve@Example.org is in no group that has access')
  assert.equal(await tab.audit('sign-in-refused'), [])
  assert.equal(await tokenNames(), [])
  const last = (await local().call('history.list')).at(-1)!
  assert.equal([last.operation, last.outcome], ['sign_in', 'refused'])
  assert.match(last.input, '"user":"eve@Example.org"')
})

test('a group whose project does not exist grants nothing', async () => {
  await signInAs('bob')
  await tab.see('User bob@Example.org is in no group that has access')
})

test('an admin returns to the page that was open, and the history names the user', async () => {
  await tab.page.goto(`${p1().url}/#/projects`)
  await signInAs('alice')
  await tab.see('There are no projects')
  assert.is(tab.page.url(), `${p1().url}/#/projects`)
  const values = { Name: 'lab', 'Sum of sizes': '1GiB', 'Used space': '100MiB', Volumes: '4' }
  assert.is(
    await tab.act('Create project', values),
    'shoal project create lab --size-max 1GiB --used-max 100MiB --volumes-max 4',
  )
  const [created] = await local().call('history.list', { query: { match: 'project.create' } })
  assert.match(created!.actor, /^token oidc\.alice_example\.org\./)
  await tab.act('Limits lab', { Snapshots: '20', 'Longest lock': '1d' })
  assert.equal(await tab.audit('projects'), [])
})

test('a replayed code is refused, also with the secrets of its attempt', async () => {
  const body = redemptions.at(-1)!
  const { why } = await failure(remote().call('sign_in.finish_browser', { body }), 'denied')
  assert.match(why!, 'invalid_grant')
  assert.is((await tokenNames()).length, 1)
})

test('signing out revokes the token', async () => {
  const token = await tokenOfTab()
  await signOut()
  await failure(remote(token).call('token.whoami'), 'unauthorized')
})

test('a stolen code is useless in another tab, and without its verifier', async () => {
  const body = { redirect_uri: `${p1().url}/` }
  const { url, ...secrets } = await remote().call('sign_in.begin_browser', { body })
  const returning = tab.page.waitForRequest(request => request.url().includes('?code='))
  // The replay above has made the provider withdraw the user's consent.
  await tab.page.context().clearCookies()
  await tab.page.goto(url)
  await provider.logIn(tab.page, 'alice')
  const stolen = { ...secrets, url: (await returning).url(), project: null }
  await tab.see('This sign-in was not begun in this tab')
  for (const wrong of [{ state: 'other' }, { verifier: 'v'.repeat(43) }]) {
    const forged = { body: { ...stolen, ...wrong } }
    await failure(remote().call('sign_in.finish_browser', forged), 'denied')
  }
  assert.equal(await tokenNames(), [])
  // The code itself was valid.
  const { token } = await remote().call('sign_in.finish_browser', { body: stolen })
  await remote(token).call('sign_in.end')
})

test('an ID token with a wrong audience, issuer, nonce, expiry or signature is refused', async () => {
  const cases: [OidcProvider['alteration'], RegExp][] = [
    [{ claims: { aud: 'another-client' } }, /"aud"/],
    [{ claims: { iss: 'https://elsewhere.example' } }, /"iss"/],
    [{ claims: { nonce: 'other' } }, /"nonce"/],
    [{ claims: { exp: 1_000 } }, /"exp"/],
    [{ claims: {}, key: newSigningKey() }, /signature/],
  ]
  for (const [alteration, cause] of cases) {
    provider.alteration = alteration
    await proceed()
    await tab.page.getByRole('alert').getByText(cause).waitFor()
    assert.equal(await tokenNames(), [])
  }
  // The alteration itself does not invalidate a token.
  provider.alteration = { claims: {} }
  await proceed()
  await signOut()
  provider.alteration = null
})

test('after a rotation of the key, a member of a project sees only that, within its limits', async () => {
  provider.configure(`${p1().url}/`)
  await signInAs('bob')
  await tab.page.getByRole('heading', { name: 'Project lab' }).waitFor()
  await tab.act('Create volume', { Name: 'lab-db', Size: '512MiB' })
  await tab.act('Take snapshot lab-db', { Name: 'first' })
  await tab.act('Resize lab-db', { 'New size': '1025MiB', Type: 'lab-db' }).then(
    () => assert.unreachable('the volume grew'),
    ({ message }) => assert.match(message, /Project lab would exceed its limit of 1/),
  )
  await tab.page.keyboard.press('Escape')
  await tab.act('Create volume', { Name: 'lab-old', Size: '64MiB' })
  await tab.act('Delete lab-old', { Type: 'lab-old' })
  await tab.region('Use and limits').getByText('576').waitFor()
  assert.not.match(await textOf(tab.page.getByRole('main')), 'demo')
  assert.equal(await tab.audit('own-project'), [])
  const refused = await local().call('history.list', { query: { match: 'not allowed' } })
  assert.equal(refused, [])
  const outside = tab.faults.filter(one => !/^https:\/\/(127\.0\.0\.2|fonts\.)/.test(one))
  assert.equal(outside, [])
})

test('shoal login saves a private token, which works while the provider is down', async () => {
  const env = { XDG_STATE_HOME: dir, SHOAL_SERVER: p1().url, SHOAL_CA_FILE: p1().ca_file }
  const shoal = (...args: string[]) => runShoal(args, { env })
  assert.match((await shoal('status')).stderr, 'shoal login')
  const login = spawn(shoalPath, ['login'], { env: { ...process.env, ...env } })
  const exited = once(login, 'close')
  let output = ''
  for (const stream of [login.stdout, login.stderr]) stream.on('data', text => (output += text))
  await until('the address', () => output.includes('confirm the code'))
  const page = await browser.newPage({ ignoreHTTPSErrors: true })
  await page.route(/^https:\/\/(?!127\.)/, route => route.abort())
  await page.goto(/^open (\S+)/m.exec(output)![1]!)
  await page.getByText(/confirm the code (\S+)/.exec(output)![1]!).waitFor()
  await page.getByRole('button', { name: 'Continue' }).click()
  await provider.logIn(page, 'alice')
  assert.is((await exited)[0], 0, output)
  assert.match(output, 'alice@Example.org is admin of the cluster')
  const file = join(dir, 'shoal/tokens.json')
  assert.is(statSync(file).mode & 0o777, 0o600)
  const token = Object.values<string>(JSON.parse(readFileSync(file, 'utf8')))[0]!

  provider.close()
  assert.match((await shoal('login')).stderr, 'cannot use the identity provider')
  assert.match((await shoal('volume', 'list')).stdout, 'lab-db')
  const otherName = p1().url.replace('127.0.0.1', 'localhost')
  assert.match((await shoal('status', '--server', otherName)).stderr, 'needs a token')
  assert.match((await shoal('logout')).stdout, 'signed out')
  await failure(remote(token).call('token.whoami'), 'unauthorized')

  const history = JSON.stringify(await local().call('history.list'))
  const kept = history + output + readFileSync(join(p1().dir, 'log/control.log'), 'utf8')
  for (const secret of [token, clientSecret, redemptions[0]!.verifier])
    assert.not.match(kept, secret)
})

test.run()
