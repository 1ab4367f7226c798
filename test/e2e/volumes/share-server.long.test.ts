// Starts the real NFS-Ganesha for a share whose export it cannot load. The test runs itself again in
// namespaces of its own, in which the packages are overlaid on /usr.
import { spawnSync } from 'node:child_process'
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ApiClient } from '../../../src/api/client.ts'
import { poll, systemClock } from '../../../src/common/clock.ts'
import type { ShoalError } from '../../../src/common/errors.ts'
import { createLog } from '../../../src/common/log.ts'
import { Mounter } from '../../../src/drivers/mount/mounter.ts'
import type { ServiceContext } from '../../../src/services/failover/servers/server.ts'
import {
  ShareServer,
  type ShareServerInit,
} from '../../../src/services/failover/servers/share-server.ts'
import { unpackedTree } from '../../helpers/debian.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { requireRoot } from '../../helpers/require-root.ts'

requireRoot('NFS-Ganesha')
if (process.env.SHOAL_TEST_UNSHARED === undefined) {
  const tree = unpackedTree('nfs-ganesha', 'nfs-ganesha-vfs')
  const script = `mount -t overlay -o lowerdir=${tree}/usr:/usr overlay /usr; ip link set lo up
    ip address add 192.0.2.1/24 dev lo; ip address add fe80::1/64 dev lo; exec "$@"`
  const self = [process.execPath, ...process.execArgv, ...process.argv.slice(1)]
  const env = { ...process.env, SHOAL_TEST_UNSHARED: '1' }
  const args = ['--net', '--mount', 'sh', '-ec', script, 'sh', ...self]
  process.exit(spawnSync('unshare', args, { env, stdio: 'inherit' }).status ?? 1)
}

const test = suite('server of a share')
const [identity, address] = ['1'.repeat(32), '192.0.2.50/24']

/** Starts the server on a volume with these directories, and returns whether it serves. */
async function start(...dirs: string[]): Promise<boolean | undefined> {
  const dir = mkdtempSync(join(tmpdir(), 'shoal-share-'))
  for (const name of [`server-${identity}`, ...dirs])
    mkdirSync(join(dir, 'volume', name), { recursive: true })
  const server = new ShareServer({
    ...{ kind: 'nfs', name: 'docs', identity, address, holdMs: hangGuardMs },
    ...{ runDir: dir, mountParent: dir, logDir: dir, clock: systemClock, log: createLog('warn') },
    mounter: new Mounter(new ApiClient(join(dir, 'none')), console.log),
    // Only a check or a trim needs these.
    ...({} as Pick<ShareServerInit, 'attach' | 'cluster'>),
  })
  const protocol = { address, networks: ['192.0.2.0/24'], read_only_networks: [] }
  const expiresAtMs = systemClock.monotonicMs() + hangGuardMs
  const context = {
    state: { documents: [] },
    service: { settings: { protocol } },
    expiresAtMs,
  } as unknown as ServiceContext
  try {
    return await poll(hangGuardMs, 100, async () => (await server.expose(context)) || undefined)
  } finally {
    await server.withdraw()
    await server.release(false)
    rmSync(dir, { recursive: true })
  }
}

test('a server that has loaded its export serves', async () => {
  assert.ok(await start('data'))
})

test('a server that listens without its export has failed', async () => {
  const outcome = await start().then(
    String,
    (error: ShoalError) => `${error.message}: ${error.why}`,
  )
  assert.match(outcome, 'the server has not loaded the share: Could not create export for (/docs)')
})

test.run()
