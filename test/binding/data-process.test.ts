// Starts a real data process and sends it requests over the control socket, as the control process
// does.
import { type ChildProcess, spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll, systemClock } from '../../src/common/clock.ts'
import { dataProgram } from '../../src/common/data-program.ts'
import { systemRandom } from '../../src/common/random.ts'
import { DataClient } from '../../src/data/client.ts'
import { ClusterPort } from '../../src/data/cluster-port.ts'
import type { Command, NewPolicyRecord } from '../../src/data/command.ts'
import type { DataEvent } from '../../src/data/protocol.ts'
import type { ClusterState } from '../../src/data/state.ts'
import { volumeNamed } from '../../src/data/state-delta.ts'
import { detachWithoutDaemon } from '../../src/ublk/force-detach.ts'
import { dataConfig } from '../helpers/fixtures/data-config.ts'
import { hangGuardMs } from '../helpers/hang-guard.ts'

const data = suite('data process')

const initParams = {
  name: 'c',
  peer_name: 'p',
  addresses: [{ role: 'data' as const, address: '127.0.0.1:1' }],
  domains: { rack: 'r', zone: 'z' },
}

const policy: NewPolicyRecord = {
  name: 'default',
  redundancy: { replicas: { copies: 1 } },
  failure_domain: 'peer',
  class: null,
  min_in_sync: 1,
  reads: 'lease',
  blocks_per_extent: 1024,
  pg_count: 1,
  algorithm_version: 1,
}

interface Running {
  client: DataClient
  /** Resolves with the exit code. */
  end(signal?: NodeJS.Signals): Promise<number | null>
}

async function startDataProcess(
  dir: string,
  onEvent: (event: DataEvent) => void = () => {},
): Promise<Running> {
  mkdirSync(dir)
  const config = dataConfig(dir)
  const socketPath = config.control_socket
  writeFileSync(join(dir, 'data.json'), JSON.stringify(config))
  const child: ChildProcess = spawn(dataProgram, [join(dir, 'data.json')], { stdio: 'inherit' })
  const init = { socketPath, clock: systemClock, onEvent, onClose: () => {} }
  // The socket exists a moment before it accepts connections.
  const connection = await poll(hangGuardMs, 20, () =>
    DataClient.connect(init).catch(() => undefined),
  )
  assert.ok(connection, 'it did not start')
  const { client } = connection
  const end = async (signal: NodeJS.Signals = 'SIGKILL') => {
    client.close()
    const ended = once(child, 'exit')
    child.kill(signal)
    return (await ended)[0]
  }
  return { client, end }
}

data('reports why a configuration is rejected', () => {
  const dir = mkdtempSync(join(tmpdir(), 'shoal-data-'))
  const path = join(dir, 'data.json')
  const failure = () => {
    const { status, stderr } = spawnSync(dataProgram, [path], { encoding: 'utf8' })
    assert.is(status, 1)
    return stderr
  }
  const startError = (json: string) => {
    writeFileSync(path, json)
    return failure()
  }
  try {
    assert.match(failure(), `cannot read ${path}`)
    assert.match(startError('{'), /EOF/)
    assert.match(startError('{"dir": "/"}'), /missing field/)
    assert.match(
      startError(JSON.stringify({ ...dataConfig(dir), io_threads: 0 })),
      /between 1 and 64/,
    )
  } finally {
    rmSync(dir, { recursive: true })
  }
})

data('shuts down in order on SIGTERM', async () => {
  const dir = mkdtempSync(join(tmpdir(), 'shoal-data-'))
  try {
    const { client, end } = await startDataProcess(join(dir, 'run'))
    await client.request('cluster.init', initParams)
    assert.is(await end('SIGTERM'), 0)
  } finally {
    rmSync(dir, { recursive: true })
  }
})

data('the founding peer can create a join token immediately', async () => {
  const dir = mkdtempSync(join(tmpdir(), 'shoal-data-'))
  try {
    for (let round = 0; round < 5; round++) {
      const { client, end } = await startDataProcess(join(dir, String(round)))
      try {
        await client.request('cluster.init', initParams)
        const made = await client.request('cluster.token', { ttl_ms: 60_000, addresses: [] })
        assert.ok(made.token.length > 0)
      } finally {
        await end()
      }
    }
  } finally {
    rmSync(dir, { recursive: true })
  }
})

data('state.get omits an unchanged state, and a new leader triggers an event', async () => {
  const dir = mkdtempSync(join(tmpdir(), 'shoal-data-'))
  const events: string[] = []
  try {
    const { client, end } = await startDataProcess(join(dir, 'run'), event =>
      events.push(event.event),
    )
    try {
      await client.request('cluster.init', initParams)
      const isLeader = await poll(
        hangGuardMs,
        20,
        () => events.includes('sessions.changed') || undefined,
      )
      assert.ok(isLeader, 'the peer became the leader')
      const leads = async () => {
        const state = await client.request('state.get', {})
        return !('volumes' in state) || !state.is_leader || !state.reachable ? undefined : state
      }
      const first = (await poll(hangGuardMs, 20, leads))!
      const known = first.tag
      assert.equal(await client.request('state.get', { known }), { tag: known, unchanged: true })
      const settings = { type: 'set_settings' as const, settings: first.settings }
      await client.request('propose', { command: settings, proposal_id: 'ab'.repeat(16) })
      const next = await client.request('state.get', { known })
      assert.ok('changes' in next && next.changes.index > first.index && next.status.tag !== known)
    } finally {
      await end()
    }
  } finally {
    rmSync(dir, { recursive: true })
  }
})

/** Returns commands that change every part of the state that a delta treats separately. */
function changingCommands(): ((state: ClusterState) => object)[] {
  const volume = { type: 'create_volume', size_bytes: 2 ** 30, block_size: 4096, policy: 1 }
  const disk = { peer: 2, store: 'cd'.repeat(16), path: '/d', size_bytes: 2 ** 31, class: 'ssd' }
  const other = { name: 'q', public_key: 'ab'.repeat(32), addresses: initParams.addresses }
  const setPg = (index: number) => (state: ClusterState) => ({
    ...{ type: 'set_pg_table', policy: 1, expected_map_epoch: state.map_epoch },
    ...{ algorithm_version: 1, changes: [{ index, members: [1], leaving: [] }] },
  })
  return [
    () => ({ type: 'add_peer', peer: other }),
    () => ({ type: 'add_disk', disk: { ...disk, weight: 1, reserve_bytes: 0 } }),
    () => ({ type: 'create_policy', policy: { ...policy, pg_count: 2 } }),
    setPg(1),
    setPg(0),
    ...['a', 'b', 'c'].map(name => () => ({ ...volume, name, labels: {} })),
    () => ({ type: 'rename_volume', volume: 1, name: 'd' }),
    () => ({ type: 'delete_volume', volume: 2 }),
    () => ({ ...volume, name: 'b', labels: {} }),
    () => ({ type: 'purge_done', volume: 2, disks: [1] }),
    () => ({ type: 'record_event', severity: 'info', code: 'c', message: 'm', subject: 's' }),
    ...[1, 3].flatMap(id => [
      () => ({
        type: 'create_export',
        volume: id,
        peer: 2,
        endpoint: { type: 'nbd_unix', path: '/s' },
        owner: { type: 'operator' },
      }),
      () => ({
        type: 'write_documents',
        writes: [{ key: `k/${9 - id}`, expected: 0, volume: null, body: '1' }],
      }),
      () => ({ type: 'hold_name', claim: { kind: 'nbd', name: 'n', owner: id } }),
    ]),
    () => ({ type: 'hold_name', claim: { kind: 'nbd', name: 'n', owner: 1 } }),
    () => ({ type: 'reuse_name', claim: { kind: 'nbd', name: 'n', owner: 1 } }),
    () => ({ type: 'delete_export', export: 1 }),
    ({ documents: [first] }) => ({
      type: 'write_documents',
      writes: [{ key: first!.key, expected: first!.version, volume: null, body: null }],
    }),
  ]
}

data('a state that is updated by deltas equals the whole state', async () => {
  const dir = mkdtempSync(join(tmpdir(), 'shoal-data-'))
  const { client, end } = await startDataProcess(join(dir, 'run'))
  try {
    await client.request('cluster.init', initParams)
    const cluster = new ClusterPort(client, { clock: systemClock, random: systemRandom })
    for (const command of changingCommands()) {
      await cluster.change(state => command(state) as Command)
      // The data process may commit a command of its own between the two reads.
      const pair = await poll(hangGuardMs, 20, async () => {
        const merged = await cluster.state(0)
        const whole = (await client.request('state.get', {})) as ClusterState
        return merged.tag === whole.tag ? { merged, whole } : undefined
      })
      assert.equal(pair!.merged, pair!.whole)
      for (const name of ['a', 'b', 'c', 'd'])
        assert.equal(volumeNamed(pair!.merged, name), volumeNamed(pair!.whole, name))
    }
  } finally {
    await end()
    rmSync(dir, { recursive: true })
  }
})

data('forgets a fenced attachment without a device and keeps the current one', async () => {
  const dir = mkdtempSync(join(tmpdir(), 'shoal-data-'))
  try {
    const { client, end } = await startDataProcess(join(dir, 'run'))
    let proposals = 0
    const propose = async (command: object) => {
      const proposal_id = `${++proposals}`.padStart(32, '0')
      const params = { command: command as Command, proposal_id }
      const { outcome } = await client.request('propose', params)
      assert.ok('applied' in outcome, JSON.stringify(outcome))
    }
    const attach = (peer: number, takeover: number | null) => {
      const how = { via: 'ublk', read_only: false, queues: 1 }
      return propose({ type: 'attach', volume: 1, peer, ...how, takeover })
    }
    try {
      await client.request('cluster.init', initParams)
      const other = { name: 'q', public_key: 'ab'.repeat(32), addresses: initParams.addresses }
      await propose({ type: 'add_peer', peer: other })
      await propose({ type: 'create_policy', policy })
      const volume = { name: 'vol', size_bytes: 2 ** 30, block_size: 4096, policy: 1 }
      await propose({ type: 'create_volume', ...volume, labels: {} })
      await attach(1, null)
      await attach(2, 1)
      await attach(1, 2)
      const settled = await poll(hangGuardMs, 20, async () => {
        const state = await client.request('state.get', {})
        if (!('volumes' in state)) return undefined
        const { attachments, fenced } = state.volumes[0]!
        return fenced.length === 1 ? { attachments, fenced } : undefined
      })
      assert.equal(settled?.fenced, [{ peer: 2, generation: 2 }])
      assert.is(settled?.attachments[0]?.generation, 3)
    } finally {
      await end()
    }
  } finally {
    rmSync(dir, { recursive: true })
  }
})

data('a forced detach uses the data process if it runs, and the kernel otherwise', async () => {
  const dir = mkdtempSync(join(tmpdir(), 'shoal-data-'))
  const run = join(dir, 'run')
  const detachMessage = (volume: string) =>
    detachWithoutDaemon(run, volume).then(
      () => 'detached',
      (thrown: Error) => thrown.message,
    )
  try {
    const { client, end } = await startDataProcess(run)
    try {
      await client.request('cluster.init', initParams)
      assert.match(await detachMessage('vol'), /no volume|not found/)
    } finally {
      await end()
    }
    assert.match(await detachMessage('vol'), /no device of this peer/)
  } finally {
    rmSync(dir, { recursive: true })
  }
})

data.run()
