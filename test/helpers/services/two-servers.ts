// Two servers with a tie-breaker, set up with the commands of docs/operating/services.md. The test has a
// network of its own, in which it is the switch and the client.
import { spawn, spawnSync } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import * as assert from 'uvu/assert'
import type { Reply } from '../../../src/api/contract.ts'
import { poll } from '../../../src/common/clock.ts'
import { tool } from '../cluster/demo-cluster.ts'
import { installedProgram } from '../debian.ts'
import { codeBlocks } from '../guide.ts'
import { MinioServer } from '../object-stores/minio.ts'
import { s3AccountFile } from '../object-stores/object-store.ts'

/** A machine with systemd. Server nN has the address 10.0.0.N, and its port on the switch has its name. */
export interface TestServer {
  readonly name: string
  /** The path of its empty disk. */
  readonly disk: string
  boot(): Promise<void>
  /** Runs a shell script, and returns its output. */
  run(script: string): Promise<string>
  setPaused(isPaused: boolean): void
  kill(): Promise<void>
}

/** Begins a fault, and returns the function that ends it. */
export type Fault = (server: TestServer) => Promise<() => unknown>

/** What can happen to a whole server. */
export const faults = {
  'a kill': server => server.kill().then(() => () => server.boot()),
  'a pause': async server => {
    server.setPaused(true)
    return () => server.setPaused(false)
  },
  'a cut link': async ({ name }) => {
    await tool('ip', 'link', 'set', name, 'nomaster')
    return () => tool('ip', 'link', 'set', name, 'master', 'switch')
  },
} satisfies Record<string, Fault>

const curl = 'curl -fsS --unix-socket /var/lib/shoal/run/shoal.sock'
/** Under emulation, the default of 128 PGs takes five minutes to resync. */
const fewGroups = `${curl} -X DELETE http://shoal/v1/policies/default
  shoal policy create default --replicas 2 --groups 4`
/** pgbench has at least 100,000 by itself, which take minutes to write and to recover in a guest. */
const accounts = 1_000

/** The directory of PostgreSQL's programs. */
export const programs = '/usr/lib/postgresql/15/bin'
const database =
  'host=10.0.0.50 user=postgres password=test sslmode=disable connect_timeout=60 tcp_user_timeout=60000 keepalives_idle=2 keepalives_interval=2'
const sql = async (query: string) =>
  (await tool(`${programs}/psql`, '-XAtc', query, database)).trim()

/** Installs what the test needs, and runs the calling file again in namespaces that end with it. */
export async function isolate(install: () => unknown): Promise<void> {
  if (process.env.SHOAL_TEST_SWITCH) return
  installedProgram('postgresql-15', `${programs}/pgbench`)
  installedProgram('iputils-arping', '/usr/bin/arping')
  installedProgram('systemd', '/lib/systemd/systemd')
  await install()
  const script = `ip link set lo up; ip link add switch address 02:00:00:00:00:fd up type bridge
    ip address add 10.0.0.253/24 dev switch; "$@"`
  const self = [process.execPath, ...process.execArgv, ...process.argv.slice(1)]
  const namespaces = ['--net', '--mount', '--pid', '--fork', '--kill-child', '--mount-proc']
  const direct = Object.entries(process.env).filter(([name]) => !/_proxy$/i.test(name))
  const env = { ...Object.fromEntries(direct), SHOAL_TEST_SWITCH: '1' }
  const args = [...namespaces, 'sh', '-ec', script, 'sh', ...self]
  process.exit(spawnSync('unshare', args, { env, stdio: 'inherit' }).status ?? 1)
}

/** Owns the servers and the bucket. */
export class TwoServers<S extends TestServer> {
  readonly dir = mkdtempSync(join(tmpdir(), 'shoal-services-'))
  readonly servers: [S, S]
  readonly #bucket = new MinioServer()
  readonly #script = join(this.dir, 'transaction.sql')
  readonly #pollMs: number

  /** A wait ends after 150 times `pollMs`. */
  constructor(create: (number: number, dir: string) => S, pollMs: number) {
    this.servers = [create(1, this.dir), create(2, this.dir)]
    this.#pollMs = pollMs
  }

  /** `tieBreaker` is the URL of a directory. Without it, the caller must have installed MinIO. */
  async up({ isEmulated = false, tieBreaker = '' } = {}): Promise<void> {
    const [first, second] = this.servers
    if (tieBreaker === '') {
      this.#bucket.host = '10.0.0.253'
      await this.#bucket.start(join(this.dir, 'bucket'))
      await this.#bucket.createBucket('quorum')
    }
    await Promise.all(this.servers.map(one => one.boot()))
    for (const one of this.servers) await this.until('the daemon', () => this.#curl(one, 'readyz'))
    const [, init, enter, useBucket] = codeBlocks(
      'docs/operating/services.md',
      'Create the cluster',
    )
    const token = await first.run(`${init!.replace('/dev/nvme1n1', first.disk).trim()} 2>/dev/null`)
    await second.run(
      `echo ${token.trim().split('\n').at(-1)} | ${enter!.replace('/dev/nvme1n1', second.disk)}`,
    )
    if (isEmulated) await first.run(fewGroups)
    if (tieBreaker !== '') return void (await first.run(`shoal cluster tie-breaker ${tieBreaker}`))
    await first.run(`umask 077; echo '${s3AccountFile}' >/run/account
      ${useBucket!.trim()} ${this.#bucket.flags} --credentials-file /run/account`)
  }

  async down(): Promise<void> {
    await Promise.all(this.servers.map(one => one.kill()))
    await this.#bucket.stop()
    rmSync(this.dir, { recursive: true })
  }

  /** Waits until `probe` neither throws nor returns false. */
  async until(what: string, probe: () => Promise<unknown>): Promise<void> {
    let last: unknown
    const attempt = () =>
      probe().then(
        result => result !== false || undefined,
        thrown => {
          last = thrown
          return undefined
        },
      )
    if (!(await poll(150 * this.#pollMs, this.#pollMs, attempt)))
      throw new Error(`timed out waiting for ${what}: ${last}`)
  }

  #curl(server: S, path: string): Promise<string> {
    return server.run(`${curl} http://shoal/${path}; echo`)
  }

  async status(server: S): Promise<Reply<'status.show'>> {
    return JSON.parse(await this.#curl(server, 'v1/status'))
  }

  async services(server: S): Promise<Reply<'service.list'>> {
    return JSON.parse(await this.#curl(server, 'v1/services'))
  }

  async shares(server: S): Promise<Reply<'share.list'>> {
    return JSON.parse(await this.#curl(server, 'v1/shares'))
  }

  /** Sends a request to the API, which is much faster under emulation than a command. */
  async request(server: S, method: 'POST' | 'DELETE', path: string, body?: object): Promise<void> {
    const flags = `--fail-with-body -X ${method}${body ? ` --json '${JSON.stringify(body)}'` : ''}`
    await server.run(`${curl.replace('-fsS', '-sS')} ${flags} 'http://shoal/v1/${path}'; echo`)
  }

  /** Waits until the status is OK, and returns the server that runs `db`, followed by the other. */
  async settle(): Promise<[S, S]> {
    const [first, second] = this.servers
    for (const server of this.servers)
      await this.until('the status OK', async () => {
        // A loaded machine makes any virtual link or disk slow.
        const { reasons } = await this.status(server)
        const found = reasons.filter(
          one =>
            one.severity !== 'ok' &&
            ![
              'processor_busy',
              'processor_starved',
              'link_slow',
              'disk_slower_than_class',
            ].includes(one.code),
        )
        if (found.length > 0) throw new Error(found.map(one => one.message).join('; '))
      })
    const { serving_peer } = (await this.services(first)).find(one => one.name === 'db')!
    return serving_peer === first.name ? [first, second] : [second, first]
  }

  /** Waits until `server` runs all services. */
  servedBy(server: S): Promise<void> {
    return this.until(`the services on ${server.name}`, async () => {
      const others = (await this.services(server)).filter(one => one.serving_peer !== server.name)
      if (others.length > 0) throw new Error(JSON.stringify(others))
    })
  }

  async startDatabase(): Promise<void> {
    const [allow, create, password] = codeBlocks('docs/operating/services.md', 'Run PostgreSQL')
    await Promise.all(this.servers.map(one => one.run(allow!)))
    console.log(await this.servers[0].run(create!.replace('100GiB', '256MiB')))
    const [owner] = await this.settle()
    await owner.run(`printf 'test\\ntest\\n' | ${password}`)
    await tool(`${programs}/pgbench`, '-i', '-q', '-I', 'dtp', database)
    await sql(`insert into pgbench_branches values (1, 0);
      insert into pgbench_tellers select generate_series(1, 10), 1, 0;
      insert into pgbench_accounts select generate_series(1, ${accounts}), 1, 0, ''`)
    const save = `${programs}/pgbench --show-script tpcb-like 2>&1 | sed s/100000/${accounts}/ >"$0"`
    await tool('sh', '-c', save, this.#script)
  }

  /**
   * Runs pgbench while `interrupt` moves the database. Its one client commits in order, so the history must
   * have each transaction that it has counted, and at most the one whose answer was lost.
   */
  async underLoad(interrupt: () => Promise<void>): Promise<void> {
    const count = async () => Number(await sql('select count(*) from pgbench_history'))
    const before = await count()
    const args = ['-n', '-f', this.#script, '-T', '3600', '-R', '30', database]
    const bench = spawn(`${programs}/pgbench`, args)
    const summary = text(bench.stdout)
    try {
      await this.until('some transactions', async () => (await count()) > before + 50)
      assert.is(bench.exitCode, null)
      await interrupt()
      await this.until('the end of the connection', async () => bench.exitCode !== null)
    } finally {
      bench.kill()
    }
    await this.until('the database', count)
    const committed = Number(/actually processed: (\d+)/.exec(await summary)![1])
    const kept = (await count()) - before
    console.log(`pgbench has committed ${committed} transactions, and the database has ${kept}`)
    assert.ok(committed >= 50 && [0, 1].includes(kept - committed))
    const sums = ['delta) from pgbench_history', 'abalance) from pgbench_accounts']
    assert.is(await sql(`select (select sum(${sums[0]}) = (select sum(${sums[1]})`), 't')
  }

  /** Lets `fault` hit the server that runs the services, and repairs it after `check` of the survivor. */
  async failOver(fault: Fault, check?: (victim: S, survivor: S) => Promise<void>): Promise<void> {
    const [victim, survivor] = await this.settle()
    let repair: (() => unknown) | undefined
    try {
      await this.underLoad(async () => {
        repair = await fault(victim)
        const startMs = performance.now()
        await this.servedBy(survivor)
        console.log(
          `${survivor.name} serves after ${Math.round((performance.now() - startMs) / 1e3)} s`,
        )
        await check?.(victim, survivor)
      })
    } finally {
      await repair?.()
    }
    assert.is((await this.settle())[0], survivor)
    const remains = `systemctl is-active postgresql@15-main | grep -x active || true
      (ip address; grep -v ^shoal-standby /proc/mounts) | grep -e 10.0.0.50 -e /var/lib/postgresql || true`
    await this.until('the cleanup', async () => (await victim.run(remains)).trim() === '')
  }
}
