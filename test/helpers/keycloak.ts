// Runs Keycloak with TLS on loopback, and fills in its forms as a user's browser would. It comes from
// Maven Central, and needs Maven and Java 17 or newer.
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { findFreePorts } from '../../src/clients/demo/free-port.ts'
import { systemRandom } from '../../src/common/random.ts'
import { tool } from './cluster/demo-cluster.ts'
import { mavenPrograms } from './platforms/tools.ts'

const artifact = 'org.keycloak:keycloak-quarkus-dist:26.7.3'
const sha256 = '77657f30b7e90d70f727712ce1c967f430fd6a5e9f458d32d8c6df0635345f47'

/** The password of every user. */
export const password = 'password'

/** One server with the realm `staff`. */
export class Keycloak {
  issuer = ''
  /** The path of its self-signed certificate. */
  certificate = ''
  #dir = ''
  #child: ChildProcess | undefined

  /** Imports `realm`, which has the format of Keycloak's exports, and waits until it is served. */
  async start(dir: string, realm: object): Promise<void> {
    const bin = mavenPrograms('keycloak', artifact, sha256)
    const imports = join(bin, '../data/import')
    rmSync(imports, { recursive: true, force: true })
    mkdirSync(imports, { recursive: true })
    writeFileSync(
      join(imports, 'staff-realm.json'),
      JSON.stringify({ realm: 'staff', enabled: true, ...realm }),
    )
    const [key, cert] = [join(dir, 'keycloak.key'), join(dir, 'keycloak.pem')]
    const request =
      'req -x509 -nodes -newkey rsa:2048 -subj /CN=keycloak -addext subjectAltName=IP:127.0.0.1'
    await tool('openssl', ...request.split(' '), '-keyout', key, '-out', cert)
    const [port] = await findFreePorts(1, systemRandom)
    const options = {
      db: 'dev-mem',
      cache: 'local',
      hostname: `https://127.0.0.1:${port}`,
      'http-host': '127.0.0.1',
      'https-port': port,
      'https-certificate-file': cert,
      'https-certificate-key-file': key,
    }
    const args = Object.entries(options).map(([name, value]) => `--${name}=${value}`)
    // The optimizing compiler would double the processor time of the start.
    const env = { ...process.env, JAVA_OPTS_APPEND: '-XX:TieredStopAtLevel=1' }
    this.#child = spawn(join(bin, 'kc.sh'), ['start', '--import-realm', ...args], {
      env,
      detached: true,
    })
    this.issuer = `${options.hostname}/realms/staff`
    this.certificate = cert
    this.#dir = dir
    await listening(this.#child)
  }

  /**
   * Opens `url` in a new browser, signs in as `user`, and approves. Returns the address outside Keycloak
   * to which that leads, or null for a device grant.
   */
  async logIn(url: string, user: string): Promise<string | null> {
    const [cookies, page] = [join(this.#dir, 'cookies'), join(this.#dir, 'page.html')]
    rmSync(cookies, { force: true })
    const common = [
      '-sS',
      '--noproxy',
      '*',
      '--cacert',
      this.certificate,
      '-b',
      cookies,
      '-c',
      cookies,
    ]
    let [next, form] = [url, [] as string[]]
    while (next.startsWith(this.issuer)) {
      const fields = form.flatMap(one => ['--data-urlencode', one])
      const redirect = await tool(
        'curl',
        ...common,
        ...fields,
        '-o',
        page,
        '-w',
        '%{redirect_url}',
        next,
      )
      const html = redirect ? '' : readFileSync(page, 'utf8')
      const action = /<form[^>]* action="([^"]+)"/.exec(html)?.[1]?.replaceAll('&amp;', '&')
      if (html.includes('Device Login Successful')) return null
      const code = /name="code" value="([^"]+)"/.exec(html)?.[1]
      const isRepeated = form.includes(`username=${user}`) && action && !code
      if (isRepeated || !(redirect || action)) throw new Error(`Keycloak refused ${user}: ${html}`)
      const answers = code
        ? [`code=${code}`, 'accept=Yes']
        : [`username=${user}`, `password=${password}`]
      form = redirect ? [] : answers
      next = new URL(redirect || action!, next).href
    }
    return next
  }

  async stop(): Promise<void> {
    const child = this.#child
    if (!child || child.exitCode !== null || child.signalCode !== null) return
    process.kill(-child.pid!, 'SIGKILL')
    await once(child, 'exit')
  }
}

function listening(child: ChildProcess): Promise<void> {
  let output = ''
  return new Promise((resolve, reject) => {
    for (const stream of [child.stdout!, child.stderr!])
      stream.on('data', chunk => {
        output += chunk
        if (output.includes('Listening on:')) resolve()
      })
    child.on('error', reject).on('exit', () => reject(new Error(`Keycloak has ended: ${output}`)))
  })
}
