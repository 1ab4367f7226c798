// One scenario for each kind of task, on real peers. test/e2e/tasks runs each of them, and interrupts it.

import { once } from 'node:events'
import { existsSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import * as assert from 'uvu/assert'
import type { ApiClient } from '../../../src/api/client.ts'
import type { Reply } from '../../../src/api/contract.ts'
import { stopPeer } from '../../../src/clients/demo/peer-process.ts'
import { scratchLabel, scratchPrefix } from '../../../src/common/labels.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { apiOf, createPolicy } from '../cluster/api.ts'
import { tool } from '../cluster/demo-cluster.ts'
import type { Site } from '../cluster/site.ts'
import { sampleDisk } from '../disk-image.ts'
import { hangGuardMs } from '../hang-guard.ts'
import { until } from '../until.ts'

type Task = Reply<'task.show'>

/** One run of a task, whose objects are called `name`. */
export interface TaskRun {
  /** Sends the request through `api`, which is that of p2. */
  start: (api: ApiClient) => Promise<{ task?: string | null }>
  /** Checks that the task has done its work, or has left nothing behind. */
  check: (outcome: Task) => Promise<void>
}

/** Prepares one run. The kind of its task is the first word of its key. */
export type Scenario = (site: Site, name: string) => Promise<TaskRun>

/** The content of the image that the imports read. */
export const importedDisk = sampleDisk(1)

/** Returns `importedDisk` as a qcow2 image. */
export async function imageOf(site: Site): Promise<Buffer> {
  const [raw, image] = [join(site.dir, 'image.raw'), join(site.dir, 'image.qcow2')]
  writeFileSync(raw, importedDisk)
  await tool('qemu-img', 'convert', '-f', 'raw', '-O', 'qcow2', raw, image)
  return readFileSync(image)
}

/** Serves `file` on loopback, and returns its URL. */
export async function serveFile(file: Buffer): Promise<string> {
  const server = createServer((_, response) => response.end(file))
  await once(server.listen(0, '127.0.0.1').unref(), 'listening')
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}/disk.qcow2`
}

/** Waits until the task `id` has ended, and returns its outcome. */
export async function outcomeOf(api: ApiClient, id: string): Promise<Task> {
  let last: Task | undefined
  await until(`the end of ${id}`, async () => {
    last = await api.call('task.show', { params: { id } })
    if (last.ended_at) return true
    throw new Error(JSON.stringify(last))
  })
  return last!
}

/** Returns the volumes whose names begin with `prefix`. */
export function volumesLike(site: Site, prefix: string) {
  const query = { prefix, active: true, usage: false, current: true }
  return site.api.call('volume.list', { query })
}

async function checkImport(site: Site, name: string, { state }: Task): Promise<void> {
  const volumes = await volumesLike(site, name)
  const found = volumes.map(one => [one.name, Object.keys(one.labels), one.snapshots, one.exports])
  assert.equal(found, state === 'done' ? [[name, ['shoal.origin'], ['base'], []]] : [])
  if (state === 'done') await site.assertContent(`${name}@base`, importedDisk)
  if (state === 'done')
    await site.api.call('volume.delete', { params: { name }, query: { purge: true } })
  const dirs = site.peers.map(peer => join(peer.dir, 'imports')).filter(existsSync)
  await until('no files', async () => dirs.every(dir => readdirSync(dir).length === 0))
}

async function* partsOf(file: Buffer): AsyncGenerator<Buffer> {
  yield file
}

const replacedBytes = 512 * 2 ** 20

async function diskOfP2(site: Site) {
  const disks = (await site.api.call('disk.list')).filter(one => one.peer === 'p2')
  assert.is(disks.length, 1)
  return disks[0]!
}

/** The scenarios. */
export const scenarios: Record<string, Scenario> = {
  'apply of a cluster file': async (site, name) => {
    const host = {
      name,
      initiators: [`iqn.2026-01.test:${name}`],
      chap: 'one_way',
      secret_file: 's',
    }
    const volume = [{ name, size: '1MiB', labels: { team: 'shop' } }]
    const body = {
      file: JSON.stringify({ host: [host], volume }),
      files: { s: 'a-secret-of-a-host' },
    }
    return {
      start: async api => ({ task: (await api.call('cluster_file.apply', { body })).task! }),
      check: async ({ state, message, result }) => {
        assert.is(state, 'done', message!)
        assert.equal(result, { made: 2, total: 2 })
        assert.equal((await site.api.call('cluster_file.plan', { body })).changes, [])
      },
    }
  },
  'check_disk of a working disk': async site => {
    const params = { id: (await diskOfP2(site)).id }
    return {
      start: api => api.call('disk.check', { params }),
      check: async ({ state, message, result }) => {
        // A data process forgets its checks when it restarts.
        if (state === 'done') assert.is(result!.bad, 0)
        else assert.match(message!, 'is not running and has no result')
      },
    }
  },
  'compress of a volume': async (site, name) => {
    await site.run(`volume create ${name} --size 1MiB --compress`)
    return {
      start: api => api.call('volume.compress', { params: { name } }),
      check: async ({ state, message }) => assert.is(state, 'done', message!),
    }
  },
  'drill on one peer': async (site, name) => {
    const own = scratchPrefix + name
    const p2 = apiOf(site.peer('p2').server)
    await site.run(`volume create ${own} --size 8MiB --label ${scratchLabel}=drill`)
    await p2.call('export.create', { body: { volume: own, kind: 'nbd' } })
    const end = () => until('the end', () => p2.call('qualify.end_drill').then(() => true))
    return {
      start: api =>
        api.call('qualify.start_drill', { body: { volumes: [], own } }).finally(() => void end()),
      check: async ({ state, message }) => assert.is(state, 'done', message!),
    }
  },
  'scrub_volume of a volume': async (site, name) => {
    await site.run(`volume create ${name} --size 1MiB`)
    return {
      start: api => api.call('volume.scrub', { params: { name } }),
      check: async ({ state, message, result }) => {
        assert.equal([state, result?.bad], ['done', 0], message!)
        assert.ok((await site.api.call('volume.scrubbed', { params: { name } }))!.is_done)
      },
    }
  },
  'convert to another policy': async (site, name) => {
    const params = { name }
    await createPolicy(site.api, name, { copies: 3, pg_count: 4 })
    await site.run(`volume create ${name} --size 1MiB`)
    const body = { policy: name, dry_run: false }
    await until('room for the move', () =>
      apiOf(site.peer('p2').server)
        .call('volume.set_policy', { params, body: { ...body, dry_run: true } })
        .then(Boolean),
    )
    return {
      start: async api => ({ task: (await api.call('volume.set_policy', { params, body })).task! }),
      check: async ({ state, message }) => {
        assert.is(state, 'done', message!)
        assert.is((await site.api.call('volume.show', { params })).policy, name)
      },
    }
  },
  'flatten of a clone': async (site, name) => {
    const params = { name: `${name}-clone` }
    await site.run(`volume create ${name} --size 1MiB`)
    await site.run(`snapshot create ${name}@base`)
    await site.run(`volume clone ${name}@base ${params.name}`)
    return {
      start: async api => ({ task: (await api.call('volume.flatten', { params })).task! }),
      check: async ({ state, message }) => {
        assert.is(state, 'done', message!)
        assert.is((await site.api.call('volume.show', { params })).parent, null)
      },
    }
  },
  'import of a URL': async (site, volume) => {
    const url = await serveFile(await imageOf(site))
    const body = { volume, url, snapshot: 'base', policy: null, block_size: 512 } as const
    return {
      start: api => api.call('import.download', { body }),
      check: async outcome => {
        assert.is(outcome.state, 'done', outcome.message!)
        await checkImport(site, volume, outcome)
      },
    }
  },
  'import of an upload': async (site, volume) => {
    const file = partsOf(await imageOf(site))
    return {
      start: api => api.call('import.upload', { query: { volume, snapshot: 'base' }, file }),
      check: async outcome => {
        if (outcome.state !== 'done') assert.match(outcome.message!, 'has lost its source')
        await checkImport(site, volume, outcome)
      },
    }
  },
  'replace of a peer': async (site, name) => {
    const old = await site.startNonMember(name)
    const { token } = await site.api.call('cluster.token', { body: { ttl_ms: hangGuardMs } })
    await apiOf(peerPaths(old.dir).apiSocket).call('cluster.join', { body: { token } })
    const input = { params: { name }, body: { successor: 'p2' } }
    return {
      start: async api => ({ task: (await api.call('peer.replace', input)).task_id }),
      check: async ({ state, message }) => {
        assert.is(state, 'done', message!)
        assert.is((await site.api.call('peer.list')).length, 3)
        await stopPeer(old)
      },
    }
  },
  'remove_project with an export on another peer': async (site, name) => {
    const volume = `${name}-db`
    await site.run(`project create ${name}`)
    await site.run(`token create ${name} --role operator --project ${name}`)
    await site.run(`volume create ${volume} --size 1MiB`)
    await site.run(`export create ${volume}`)
    return {
      start: api => api.call('project.remove', { params: { name }, body: { confirm: name } }),
      check: async ({ state, message }) => {
        assert.is(state, 'done', message!)
        assert.equal(await volumesLike(site, volume), [])
        assert.equal(await site.api.call('project.list'), [])
      },
    }
  },
  'replace_disk of a working disk': async (site, name) => {
    const old = await diskOfP2(site)
    const body = { path: join(site.dir, `${name}.disk`), size: replacedBytes, dry_run: false }
    return {
      start: api => api.call('disk.replace', { params: { id: old.id }, body }),
      check: async ({ state, message, result }) => {
        assert.is(state, 'done', message!)
        await until('the removal', async () => (await site.api.call('disk.list')).length === 3)
        const now = await diskOfP2(site)
        assert.equal([now.path, result], [body.path, { old: old.id, disk: now.id }])
        rmSync(old.path, { force: true })
      },
    }
  },
}
