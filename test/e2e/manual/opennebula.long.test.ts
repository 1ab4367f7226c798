// Runs Shoal's scripts under OpenNebula's own datastore and transfer drivers, with its downloader and its
// stock system datastores. The test takes the place of the daemon oned. No package registry has OpenNebula,
// so SHOAL_OPENNEBULA must name a self-contained installation (its ONE_LOCATION) with the gems for the `ruby`
// of this machine. docs/operating/hypervisors.md#opennebula names the version that has passed.
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { text } from 'node:stream/consumers'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { skipExitCode } from '../../../scripts/testing/uvu-file.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'

const installation = process.env.SHOAL_OPENNEBULA
if (!installation) {
  console.log('set SHOAL_OPENNEBULA to the directory of an installation of OpenNebula')
  process.exit(skipExitCode)
}
// The scenario creates a directory when it is loaded.
const { addScenario, datastore, demo, environment, script, tools } = await import(
  '../../helpers/scenarios/opennebula.ts'
)
const test = suite("OpenNebula's own drivers")
const location = join(demo.dir, 'one')

/** One of OpenNebula's driver processes, which oned controls with lines of text. */
class Driver {
  readonly #process: ChildProcess
  readonly #lines: AsyncIterator<string>

  constructor(name: string) {
    const command = [...environment, 'ruby', join(location, 'lib/mads', name)]
    this.#process = spawn('env', command, { stdio: ['pipe', 'pipe', 'inherit'] })
    this.#lines = createInterface(this.#process.stdout!)[Symbol.asyncIterator]()
  }

  /** Returns the result of an action. Throws with the message that OpenNebula's user would see. */
  async run(action: string, argument: string): Promise<string> {
    this.#process.stdin!.write(`${action} 1 ${argument}\n`)
    for (;;) {
      const { value = `${action} FAILURE 1 the driver has exited` } = await this.#lines.next()
      const [name, outcome, , ...words] = value.split(' ')
      if (name !== action) continue
      if (outcome === 'SUCCESS') return words.join(' ')
      throw new Error(words.join(' '))
    }
  }

  stop(): void {
    this.#process.kill('SIGKILL')
  }
}

/** Answers `one.vm.info`, the only call of oned that the system datastore `local` makes. */
const oned = createServer(async (request, response) => {
  const id = /<(?:i4|int)>(\d+)</.exec(await text(request))![1]
  const xml = readFileSync(join(demo.dir, `${id}.xml`), 'utf8')
  const escaped = xml.replaceAll('<', '&lt;').replaceAll('>', '&gt;')
  const values = `<value><boolean>1</boolean></value><value><string>${escaped}</string></value>`
  const result = `<params><param><value><array><data>${values}</data></array></value></param></params>`
  response.setHeader('content-type', 'text/xml').end(`<methodResponse>${result}</methodResponse>`)
})
let images: Driver | undefined
let transfers: Driver | undefined

test('the size of a file is known before its import, and its digest is checked', async () => {
  const PATH = join(demo.dir, 'sized.qcow2')
  await tool('qemu-img', 'create', '-f', 'qcow2', PATH, '24M')
  assert.is(await datastore('stat', { PATH }), '24')
  const TEMPLATE = `]]><MD5>${'0'.repeat(32)}</MD5><![CDATA[`
  assert.match(await datastore('cp', { ID: 9, PATH, TEMPLATE }).catch(String), 'does not match')
})

addScenario(test, {
  systems: ['shared', 'ssh', 'local'],
  reportsFailedMigrations: false,
  async start() {
    await tool('cp', '-a', `${installation}/.`, location)
    writeFileSync(join(location, 'var/config'), 'SCRIPTS_REMOTE_DIR=/var/tmp/one\n')
    writeFileSync(join(location, 'auth'), 'oneadmin:unused\n')
    await once(oned.listen(0, '127.0.0.1'), 'listening')
    environment.push(
      `ONE_LOCATION=${location}`,
      // Its shell scripts put the system's directories first in their PATH.
      `SSH=${join(tools, 'ssh')}`,
      `RUBYLIB=${location}/lib/ruby`,
      `ONE_AUTH=${location}/auth`,
      `ONE_XMLRPC=http://127.0.0.1:${(oned.address() as AddressInfo).port}/RPC2`,
    )
  },
  stop() {
    images?.stop()
    transfers?.stop()
    oned.close()
  },
  // A driver lists the installed scripts when it starts.
  async datastore(name, xml) {
    images ??= new Driver('one_datastore.rb')
    const result = await images.run(name.toUpperCase(), Buffer.from(xml).toString('base64'))
    return (name === 'monitor' ? Buffer.from(result, 'base64').toString() : result).trim()
  },
  transfer(name, args) {
    transfers ??= new Driver('one_tm.rb')
    const file = join(demo.dir, 'transfer')
    // oned appends the driver of the system datastore to the command.
    writeFileSync(file, `${name.toUpperCase()}.shared shoal ${args.join(' ')}\n`)
    return transfers.run('TRANSFER', file)
  },
  migrate: (system, name, xml, args) => script(`tm/${system}/${name}`, xml, args),
})

test.run()
