// Tests which volumes a move of a peer's exports leaves behind.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { ClusterState, VolumeRecord } from '../../../src/data/state.ts'
import { planMove } from '../../../src/services/volume/export-moves.ts'
import { makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { createVolume, startTenants } from '../../helpers/fixtures/tenant-fixture.ts'

const test = suite('export moves')
const held = {
  peer: 1,
  generation: 1,
  via: 'export',
  read_only: false,
  queues: 0,
  boot: null,
  no_probe: false,
} as const

/** Returns a cluster in which p1 exports the volume `v`. */
function exporting(fields: Partial<VolumeRecord>): ClusterState {
  const endpoint = { type: 'nbd_unix', path: '/run/nbd.sock' } as const
  return {
    ...threePeers(),
    volumes: [{ ...makeVolume(1, 'v'), attachments: [held], ...fields }],
    exports: [{ id: 1, volume: 1, peer: 1, endpoint, owner: { type: 'operator' } }],
  }
}

function outcome(state: ClusterState, volumes?: string[]): string {
  const to = { id: 2, socketFor: () => '/run/nbd.sock', commonSocket: '/run/nbd.sock' }
  const { commands, skipped } = planMove(state, { from: 'p1', volumes }, to)
  return commands.length > 0 ? 'moves' : skipped[0]!.reason
}

test("a guest's export moves only if the request names it", () => {
  const state = exporting({ attachments: [{ ...held, boot: 'ab'.repeat(16) }] })
  assert.match(outcome(state), 'transient')
  assert.is(outcome(state, ['v']), 'moves')
})

test('an encrypted volume does not move to a witness', () => {
  const state = exporting({ encryption: { kind: 'encrypted' } as VolumeRecord['encryption'] })
  assert.is(outcome(state), 'moves')
  state.peers[1]!.witness = true
  assert.match(outcome(state), 'p2 has no key')
})

test('a volume that is shared for a gateway or a migration stays for that reason', () => {
  assert.match(outcome(exporting({ shared: true, is_handing_over: true })), 'live migration')
  const state = exporting({ shared: true })
  const targets = [{ volume: 1 }] as ClusterState['iscsi']['targets']
  assert.match(outcome({ ...state, iscsi: { ...state.iscsi, targets } }), 'iSCSI')
})

test("a project's token moves its own exports, and learns of no others", async () => {
  const { api, lab, cluster, close } = await startTenants()
  try {
    for (const name of ['lab-vm', 'lab-disk', 'shop-vm', 'shop-disk']) {
      const place = { volume: (await createVolume(api, name)).id, peer: 2 }
      const endpoint = { type: 'nbd_unix', path: `/run/nbd.d/${name}.sock` } as const
      await cluster.change(() =>
        name.endsWith('vm')
          ? { type: 'create_export', ...place, endpoint, owner: { type: 'operator' } }
          : { type: 'attach', ...place, via: 'ublk', read_only: false, queues: 1, takeover: null },
      )
    }
    const { exports, skipped } = await lab.call('export.move', {
      body: { from: 'p2', dry_run: true },
    })
    assert.equal(
      [exports, skipped].map(rows => rows.map(one => one.volume)),
      [['lab-vm'], ['lab-disk']],
    )
  } finally {
    await close()
  }
})

test.run()
