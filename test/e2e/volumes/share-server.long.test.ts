// Gives the real NFS-Ganesha and Samba each form of network that Shoal accepts, and configurations that they
// reject. The test runs itself again in namespaces of its own, in which the packages are overlaid on /usr.
import { spawnSync } from 'node:child_process'
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { machine, tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ApiClient } from '../../../src/api/client.ts'
import { poll, systemClock } from '../../../src/common/clock.ts'
import { createLog } from '../../../src/common/log.ts'
import { Mounter } from '../../../src/drivers/mount/mounter.ts'
import { parseNetwork } from '../../../src/services/failover/operations/addresses.ts'
import { ntHash } from '../../../src/services/failover/passwords.ts'
import { missingFor } from '../../../src/services/failover/requirements.ts'
import type { ServiceContext } from '../../../src/services/failover/servers/server.ts'
import type { Observation } from '../../../src/services/failover/supervisor.ts'
import {
  ShareHost,
  type ShareHostInit,
} from '../../../src/services/failover/workloads/share-host.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { unpackedTree } from '../../helpers/debian.ts'
import { makeShare } from '../../helpers/fixtures/share-fixture.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { isolate } from '../../helpers/shares/share-host.ts'

const otherArping = unpackedTree('arping')
isolate()

const test = suite('server of a share')

/** A running server of the share `docs`. */
interface Running {
  dir: string
  /** Changes the networks of the share, which reloads the server. */
  allow(networks: string[]): Promise<void>
  /** Returns the first health for which `isAwaited` holds. */
  health(isAwaited?: (seen: Observation) => boolean): Promise<Observation | undefined>
  /** Returns whether a client can list the share. */
  serves(): boolean
}

/** A client on this machine connects from the address of the share. */
const addresses = { ipv4: '192.0.2.50/24', ipv6: 'fd00::51/64' }

async function withServer(
  {
    kind = 'nfs' as 'nfs' | 'smb',
    address = addresses.ipv4,
    networks = [] as string[],
    hasData = true,
  },
  work: (running: Running) => Promise<void>,
): Promise<void> {
  const service = makeShare({ id: 1, name: 'docs' }, [1], address, kind)
  const { identity, settings } = service
  Object.assign(settings.protocol.share, { networks, users: [{ name: 'ann', read_only: false }] })
  const dir = mkdtempSync(join(tmpdir(), 'shoal "share" '))
  for (const name of [`server-${identity}`, ...(hasData ? ['data/marker'] : [])])
    mkdirSync(join(dir, 'volume', name), { recursive: true })
  await tool('chmod', '755', dir)
  const server = new ShareHost({
    ...{ spec: settings.protocol, identity, holdMs: hangGuardMs },
    ...{ runDir: dir, mountParent: dir, logDir: dir, clock: systemClock, log: createLog('warn') },
    mounter: new Mounter(new ApiClient(join(dir, 'none')), console.log),
    // Only a real volume needs these.
    ...({} as Pick<ShareHostInit, 'devices' | 'cluster'>),
  })
  const hashes = new Map([['ann', ntHash('secret')]])
  const context = { service, hashes } as unknown as ServiceContext
  const host = address.split('/')[0]!
  const health: Running['health'] = (isAwaited = seen => seen.state !== 'changing') =>
    poll(hangGuardMs, 100, async () => {
      if (server.state !== 'running') return undefined
      await server.follow(context)
      const seen = server.observe()
      return isAwaited(seen) ? seen : undefined
    })
  const allow = (wanted: string[]) => {
    settings.protocol.share.networks = wanted
    return server.follow(context)
  }
  const serves = () => {
    const [program, ...args] =
      kind === 'nfs'
        ? ['nfs-ls', `nfs://${host}/docs?version=4`]
        : ['smbclient', '-s', '/dev/null', '-U', 'ann%secret', '-I', host, '//s/docs', '-c', 'ls']
    return spawnSync(program!, args, { encoding: 'utf8' }).stdout.includes('marker')
  }
  try {
    await server.start(systemClock.monotonicMs() + 10 * hangGuardMs, context)
    await work({ dir, allow, health, serves })
  } finally {
    await server.kill()
    await server.tearDown(false)
    rmSync(dir, { recursive: true })
  }
}

/** Networks that contain the client, and one list of others that do not. */
const forms = [
  {
    address: addresses.ipv4,
    admitted: ['192.0.2.50', '192.0.2.50/31', '128.0.0.0/1', '0.0.0.0/0'],
    others: ['192.0.2.2', '0.0.0.0', '0.0.0.0/1'],
  },
  {
    address: addresses.ipv6,
    admitted: ['fd00::51', 'fd00::50/127', 'fd00::/120', 'fd00::/99', '8000::/1', '::/0'],
    others: [
      'fd00::52/127',
      'fd00::100/120',
      '::',
      '::/1',
      '::ffff:102:300/120',
      'fd00:1:1:1:1:1:1:0/126',
    ],
  },
]

for (const kind of ['nfs', 'smb'] as const) {
  for (const { address, admitted, others } of forms) {
    test(`${kind} at ${address} admits exactly the clients in each form of network`, async () => {
      for (const network of [...admitted, null]) {
        const networks = [...others, ...(network ? [network] : [])].map(parseNetwork)
        await withServer({ kind, address, networks }, async ({ health, serves }) => {
          assert.equal(await health(), { state: 'healthy' }, `${network}`)
          assert.is(serves(), network !== null, `${network}`)
        })
      }
    })
  }
}

test('a server that listens without its export has failed', () =>
  withServer({ hasData: false }, async ({ health }) => {
    const outcome = JSON.stringify(await health())
    assert.match(
      outcome,
      'the server has not loaded the share: Could not create export for (/docs)',
    )
  }))

test('Ganesha has failed if it rejects a network, at a start or at a reload', async () => {
  const rejected = /the server has (not loaded the share: Config file .* syntax error|exited)/
  const [address, networks] = [addresses.ipv6, ['fd00::/112']]
  await withServer({ address, networks }, async ({ health }) => {
    assert.match(JSON.stringify(await health()), rejected)
  })
  await withServer({ address, networks: ['fd00::/64'] }, async ({ allow, health }) => {
    assert.equal(await health(), { state: 'healthy' })
    await allow(networks)
    assert.match(JSON.stringify(await health(seen => seen.state === 'ended')), rejected)
  })
})

test('Samba has failed if it rejects a value at a reload', () =>
  withServer({ kind: 'smb' }, async ({ dir, health }) => {
    assert.equal(await health(), { state: 'healthy' })
    const [config, log] = [join(dir, 'smb.conf'), join(dir, 'share-docs.log')]
    writeFileSync(config, readFileSync(config, 'utf8').replace('sync = yes', 'sync = maybe'))
    process.kill(Number.parseInt(readFileSync(join(dir, 'main.pid'), 'utf8'), 10), 'SIGHUP')
    await poll(hangGuardMs, 100, () => readFileSync(log, 'utf8').includes('maybe') || undefined)
    assert.match(JSON.stringify(await health()), /has not loaded the share: .*maybe/)
  }))

test('the other program with the name arping does not count', async () => {
  assert.is(await missingFor(['ipv4']), null)
  const { PATH } = process.env
  process.env.PATH = `${otherArping}/usr/sbin:${PATH}`
  process.env.LD_LIBRARY_PATH = `${otherArping}/usr/lib/${machine()}-linux-gnu`
  try {
    assert.match(spawnSync('arping', ['-h'], { encoding: 'utf8' }).stdout, 'Habets')
    assert.is((await missingFor(['ipv4']))?.next, 'install iputils-arping')
  } finally {
    Object.assign(process.env, { PATH, LD_LIBRARY_PATH: '' })
  }
})

test.run()
