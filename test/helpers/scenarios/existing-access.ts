// Creates API tokens of every role and exports of every kind in the cluster of test/golden/record-cluster.ts,
// and checks during an upgrade that their clients work with the secrets and addresses that they have.
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import * as assert from 'uvu/assert'
import { ApiClient } from '../../../src/api/client.ts'
import { tool } from '../cluster/demo-cluster.ts'
import { type FrozenContents, readLun } from '../cluster/frozen-cluster.ts'
import type { ModelledCluster } from '../cluster/rescue.ts'
import { until } from '../until.ts'

/** The tokens, by name. Those of mirrors are used by the mirrors themselves. */
const tokens = {
  admin: { role: 'admin' },
  viewer: { role: 'viewer' },
  limited: { role: 'operator', prefix: 'secret', quota: 2 ** 30 },
} as const

/** The clients of one cluster. */
export class ExistingAccess {
  readonly #demo: ModelledCluster
  readonly #iscsi: FrozenContents['iscsi']
  readonly #secrets = new Map<keyof typeof tokens, string>()
  /** The NBD URIs, by volume or snapshot. */
  readonly #uris = new Map<string, string>()

  private constructor(demo: ModelledCluster, iscsi: FrozenContents['iscsi']) {
    this.#demo = demo
    this.#iscsi = iscsi
  }

  /** Adds the tokens, and exports of snapshots. */
  static async create(demo: ModelledCluster, iscsi: FrozenContents['iscsi']) {
    const access = new ExistingAccess(demo, iscsi)
    for (const name of Object.keys(tokens) as (keyof typeof tokens)[]) {
      const body = { name, ttl_ms: 86_400_000, ...tokens[name] }
      access.#secrets.set(name, (await demo.api.call('token.create', { body })).token)
    }
    for (const [peer, ...args] of [
      ['p2', 'plain@first'],
      ['p3', 'secret@first'],
    ]) {
      const { uri } = await demo.json<{ uri: string }>(peer!, 'export', 'create', ...args)
      access.#uris.set(args[0]!, uri)
    }
    const { uri } = (await demo.api.call('export.list')).find(one => one.uri.startsWith('nbds:'))!
    access.#uris.set('shared', `${uri.split('?')[0]}?tls-certificates=${join(demo.dir, 'tls')}`)
    return access
  }

  /** Uses each token on each peer, and reads each export. */
  async verify(): Promise<void> {
    const { api, dir, images, peers } = this.#demo
    const { ca } = await api.call('remote.show')
    for (const { url } of peers)
      for (const [name, token] of this.#secrets)
        await verifyToken(name, new ApiClient({ url, token, ca: ca! }))
    const copy = join(dir, 'read')
    for (const [name, uri] of this.#uris) {
      await until(uri, () => tool('nbdcopy', uri, copy).then(() => true))
      assert.ok(readFileSync(copy).equals(images.get(name)!), `the content of ${name} differs`)
    }
    assert.ok((await readLun(api, this.#iscsi, copy)).equals(images.get(this.#iscsi.volume)!))
  }
}

async function verifyToken(name: keyof typeof tokens, api: ApiClient): Promise<void> {
  await until(`the token ${name}`, () => api.call('token.whoami').then(Boolean))
  const volumes = (await api.call('volume.list')).map(one => one.name)
  assert.equal([volumes.includes('secret'), volumes.includes('plain')], [true, name !== 'limited'])
  const change = { params: { name: 'secret' }, body: { labels: { by: name } } }
  const outcome = await api.call('volume.label', change).then(
    () => 'done',
    error => error.code,
  )
  assert.is(outcome, name === 'viewer' ? 'denied' : 'done')
}
