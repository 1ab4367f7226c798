// Starts a real data process and sends it requests over the control socket, as the control process
// does.
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll, systemClock } from '../../src/common/clock.ts'
import { DataClient } from '../../src/data/client.ts'
import type { Command, NewPolicyRecord } from '../../src/data/command.ts'
import type { DataEvent } from '../../src/data/protocol.ts'
import { detachWithoutDaemon } from '../../src/ublk/force-detach.ts'
import { dataConfig } from '../helpers/fixtures/data-config.ts'

const data = suite('data process')
const root = join(import.meta.dirname, '../..')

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
  end(): Promise<void>
}

async function startDataProcess(
  dir: string,
  onEvent: (event: DataEvent) => void = () => {},
): Promise<Running> {
  mkdirSync(dir)
  const config = dataConfig(dir)
  const socketPath = config.control_socket
  writeFileSync(join(dir, 'data.json'), JSON.stringify(config))
  const argv = [join(root, 'bin/data.js'), join(dir, 'data.json')]
  const child: ChildProcess = spawn(process.execPath, argv, { stdio: 'inherit' })
  assert.ok(await poll(30_000, 20, () => existsSync(socketPath) || undefined), 'it did not start')
  const init = { socketPath, clock: systemClock, onEvent, onClose: () => {} }
  const { client } = await DataClient.connect(init)
  const end = async () => {
    client.close()
    const ended = once(child, 'exit')
    child.kill('SIGKILL')
    await ended
  }
  return { client, end }
}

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
        30_000,
        20,
        () => events.includes('sessions.changed') || undefined,
      )
      assert.ok(isLeader, 'the peer became the leader')
      const leads = async () => {
        const state = await client.request('state.get', {})
        return 'unchanged' in state || !state.is_leader || !state.reachable ? undefined : state
      }
      const first = (await poll(30_000, 20, leads))!
      const known = first.tag
      assert.equal(await client.request('state.get', { known }), { tag: known, unchanged: true })
      const settings = { type: 'set_settings' as const, settings: first.settings }
      await client.request('propose', { command: settings, proposal_id: 'ab'.repeat(16) })
      const next = await client.request('state.get', { known })
      assert.ok(!('unchanged' in next) && next.index > first.index && next.tag !== known)
    } finally {
      await end()
    }
  } finally {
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
      const settled = await poll(30_000, 20, async () => {
        const state = await client.request('state.get', {})
        if ('unchanged' in state) return undefined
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
