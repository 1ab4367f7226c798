// Tests the API through the life cycle of a peer: before it joins, as a member and after removal.
// It also covers the event stream.
import { request } from 'node:http'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ApiClient } from '../../../src/api/client.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { addPeer, makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { PretendError } from '../../helpers/pretend-data.ts'

const lifecycle = suite('cluster lifecycle')

lifecycle('without a cluster, errors explain how to create or join one', async () => {
  const fixture = await startApi()
  const error = await failure(fixture.api.call('volume.list'), 'no_cluster')
  assert.match(error.next ?? '', 'shoal cluster init')
  assert.is((await fixture.api.call('version.show')).data, '0.1.0')
  const joining = fixture.api.call('cluster.join', { body: { token: 'shoal1-x' } })
  assert.is((await failure(joining, 'refused')).message, 'the token has expired')
  fixture.data.overrides.set('cluster.join', () => {
    const next = 'create a new token on a member: shoal cluster token'
    throw new PretendError('refused', 'the token was used before', { next })
  })
  const again = fixture.api.call('cluster.join', { body: { token: 'shoal1-x' } })
  const used = await failure(again, 'refused')
  assert.is(used.message, 'the token was used before')
  assert.is(used.next, 'create a new token on a member: shoal cluster token')
  await failure(fixture.api.call('cluster.init', { body: { name: 'No Name' } }), 'usage')
  const created = await fixture.api.call('cluster.init', { body: { name: 'prod' } })
  assert.is(created.peer, 'p1')
  assert.is((await fixture.api.call('cluster.show')).name, 'prod')
  const token = await fixture.api.call('cluster.token', { body: { ttl_ms: 1_000 } })
  assert.is(token.expires_at, '1970-01-01T00:00:01.001Z')
  await fixture.close()
})

lifecycle('a change on another peer is visible as soon as its event arrives', async () => {
  const fixture = await startApi(data => {
    data.state = threePeers()
    data.selfId = 1
  })
  assert.is((await fixture.api.call('status.show')).health, 'ok')
  await fixture.mutate(state => {
    state.peers[2]!.state = 'down'
  })
  const status = await fixture.api.call('status.show')
  assert.is(status.health, 'warn')
  assert.equal(
    status.peers.map(peer => peer.state),
    ['up', 'up', 'down'],
  )
  await fixture.close()
})

lifecycle('every route reports a volume as blocked while its peers are down', async () => {
  const fixture = await startApi(data => {
    data.state = { ...threePeers(), volumes: [makeVolume(1, 'db')], reachable: false }
    data.selfId = 1
  })
  const { api, peer } = fixture
  const states = async () => [
    (await api.call('volume.list'))[0]!.state,
    (await api.call('volume.show', { params: { name: 'db' } })).state,
    (await api.call('policy.list'))[0]!.state,
    (await api.call('status.show')).volumes.blocked,
  ]
  assert.equal(await states(), ['ok', 'ok', 'ok', 0])
  peer.presences = new Map([2, 3].map(id => [id, 'down']))
  assert.equal(await states(), ['blocked', 'blocked', 'blocked', 1])
  await fixture.close()
})

lifecycle('a removed peer answers membership requests with how to rejoin', async () => {
  const fixture = await startApi(data => {
    data.state = { ...threePeers(), reachable: false, removed: true }
    data.selfId = 3
    const refuse = (method: string, code: string, message: string) =>
      data.overrides.set(method, () => {
        throw new PretendError(code, message)
      })
    refuse('cluster.token', 'unavailable', 'this peer is in no cluster')
    refuse('cluster.join', 'exists', 'this peer already belongs to a cluster')
    refuse('cluster.init', 'exists', 'this peer already belongs to a cluster')
  })
  const { api } = fixture
  await api.call('status.show')
  const calls = [
    () => api.call('cluster.token', { body: { ttl_ms: 1_000 } }),
    () => api.call('cluster.join', { body: { token: 'shoal1-x' } }),
    () => api.call('cluster.init', { body: { name: 'x' } }),
  ]
  for (const call of calls) {
    const error = await failure(call(), 'conflict')
    assert.match(error.message, 'was removed from the cluster')
    assert.match(error.next ?? '', 'shoal cluster leave, then shoal cluster join')
  }
  await fixture.close()
})

lifecycle('a removed peer can leave its cluster and then belongs to none', async () => {
  const fixture = await startApi(data => {
    data.state = { ...threePeers(), removed: true }
    data.selfId = 3
    data.overrides.set('cluster.leave', () => {
      data.state = undefined
      data.selfId = null
    })
  })
  const { api, data, peer } = fixture
  const { name, disks } = data.state!
  const paths = disks.filter(disk => disk.peer === 3).map(disk => disk.path)
  assert.is((await api.call('status.show')).reasons[0]!.code, 'not_a_member')
  const wouldLeave = await api.call('cluster.check_leave')
  assert.equal([wouldLeave.cluster, wouldLeave.disks], [name, paths])
  assert.not(data.calls.some(call => call.method === 'cluster.leave'))
  assert.equal(await api.call('cluster.leave'), wouldLeave)
  assert.is(peer.peerId, null)
  assert.match((await failure(api.call('status.show'), 'no_cluster')).next ?? '', 'cluster join')
  await failure(api.call('cluster.leave'), 'no_cluster')
  // Later errors must not be attributed to the removal.
  data.overrides.set('cluster.join', () => {
    throw new PretendError('unavailable', 'no address of the token answers')
  })
  const joining = api.call('cluster.join', { body: { token: 'shoal1-x' } })
  assert.match((await failure(joining, 'unavailable')).message, 'no address of the token')
  await fixture.close()
})

lifecycle('a peer cannot leave while it is a member or has a device attached', async () => {
  const fixture = await startApi(data => {
    data.state = threePeers()
    data.selfId = 3
  })
  const { api, data, mutate } = fixture
  const refused = async (code: 'conflict' | 'busy') => failure(api.call('cluster.leave'), code)
  assert.match((await refused('conflict')).next ?? '', 'on another peer: shoal peer drain p3')
  await mutate(state => {
    state.peers[2]!.state = 'out'
  })
  assert.match((await refused('conflict')).message, 'still being removed')
  await mutate(state => {
    state.peers = [{ ...state.peers[2]!, state: 'in' }]
  })
  assert.match((await refused('conflict')).why ?? '', 'it is the only peer')
  await mutate(state => {
    const attachment = { peer: 3, generation: 1, via: 'ublk' as const, read_only: false, queues: 0 }
    state.removed = true
    state.volumes = [{ ...makeVolume(1, 'db'), attachments: [attachment] }]
  })
  assert.is((await refused('busy')).next, 'shoal detach db --force')
  assert.not(data.calls.some(call => call.method === 'cluster.leave'))
  await fixture.close()
})

lifecycle('requests fail immediately when the data process is gone', async () => {
  const fixture = await startApi(data => {
    data.state = threePeers()
    data.selfId = 1
  })
  await fixture.data.close()
  const error = await failure(fixture.api.call('volume.list'), 'unavailable')
  assert.is(error.exit, 7)
  await failure(fixture.api.text('/readyz'), 'internal')
  assert.match(await fixture.api.text('/metrics'), 'shoal_control_connected 0')
  await fixture.close()
})

lifecycle('a socket without a listener is reported as unreachable', async () => {
  const error = await failure(new ApiClient('/nowhere/x.sock').call('volume.list'), 'unreachable')
  assert.is(error.exit, 7)
  assert.match(error.why ?? '', 'nothing is listening on /nowhere/x.sock')
})

lifecycle('events are streamed live and resume from Last-Event-ID', async () => {
  const fixture = await startApi(data => {
    data.state = threePeers()
    data.selfId = 1
    data.state.events = [event(1), event(2)]
  })
  const received: string[] = []
  const stream = follow(fixture, '1', text => received.push(text))
  await until(() => received.join('').includes('id: 2'))
  fixture.data.state!.events.push(event(3))
  fixture.data.changed()
  await until(() => received.join('').includes('id: 3'))
  const ids = [...received.join('').matchAll(/^id: (\d+)$/gm)].map(match => match[1])
  assert.equal(ids, ['2', '3'])
  stream.destroy()
  await fixture.close()
})

lifecycle('a client that disconnects before its stream starts leaves no subscription', async () => {
  const fixture = await startApi(data => {
    data.state = threePeers()
    data.selfId = 1
  })
  const { services } = fixture
  const [requested, answer] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
  let subscriptions = 0
  services.onChange = () => {
    subscriptions++
    return () => subscriptions--
  }
  services.events = async () => {
    requested.resolve()
    await answer.promise
    return []
  }
  const gone = new Promise(resolve => {
    fixture.server.once('connection', socket => socket.once('close', resolve))
  })
  const stream = follow(fixture, undefined, () => undefined)
  await requested.promise
  stream.destroy()
  await gone
  answer.resolve()
  await new Promise(resolve => setImmediate(resolve))
  assert.is(subscriptions, 0)
  await fixture.close()
})

function event(id: number) {
  const severity = 'info' as const
  return { id, time_ms: id, severity, code: 'x', message: `event ${id}`, subject: 'peer 1' }
}

function follow(fixture: ApiFixture, lastId: string | undefined, onText: (text: string) => void) {
  const outgoing = request(
    {
      socketPath: fixture.api.socketPath,
      path: '/v1/events/stream',
      headers: lastId === undefined ? {} : { 'last-event-id': lastId },
    },
    incoming => {
      incoming.on('data', chunk => onText(String(chunk)))
      incoming.on('error', () => undefined)
    },
  )
  outgoing.on('error', () => undefined)
  outgoing.end()
  return outgoing
}

async function until(isDone: () => boolean): Promise<void> {
  while (!isDone()) await new Promise(resolve => setImmediate(resolve))
}

const grants = [{ scope: { type: 'prefix' as const, prefix: 'web-' }, read_only: false }]

/** Starts the API of p1 in a cluster that also has the restricted client c1, which is down. */
function startWithClient() {
  const state = threePeers()
  addPeer(state, 'c1')
  Object.assign(state.peers[3]!, { client: true, state: 'down', grants })
  state.volumes.push(makeVolume(1, 'web-db'))
  return startApi(data => Object.assign(data, { state, selfId: 1 }))
}

lifecycle('the token that replaces a restricted client admits no trusted peer', async () => {
  const { api, data, close } = await startWithClient()
  // The second request finds the record under its new name.
  for (const _ of [1, 2]) await api.call('cluster.token', { body: { ttl_ms: 1e3, replace: 'c1' } })
  await close()
  const requests = data.calls.filter(one => one.method === 'cluster.token')
  assert.equal(
    requests.map(one => one.params.grants),
    [grants, grants],
  )
})

lifecycle('a forced removal fences a restricted client, and leaves it no grant', async () => {
  const { api, cluster, close } = await startWithClient()
  const attachment = { volume: 1, peer: 4, via: 'nbd', read_only: false, queues: 1 } as const
  await cluster.change(() => ({ type: 'attach', ...attachment, takeover: null }))
  const remove = (force: boolean) =>
    api.call('peer.remove', { params: { name: 'c1' }, query: { force } })
  assert.match((await failure(remove(false), 'busy')).next!, 'shoal peer remove c1 --force')
  await remove(true)
  const { peers, volumes } = await cluster.state()
  await close()
  assert.equal([peers[3]!.state, peers[3]!.grants, volumes[0]!.attachments], ['out', [], []])
})

lifecycle('a peer that has restarted is not listed with its version from before', async () => {
  const { api, peer, mutate, close } = await startApi(data => {
    Object.assign(data, { state: threePeers(), selfId: 1 })
  })
  const report = (state: 'up' | 'leaving', version: string) =>
    peer.recordDigest(2, {
      ...{ kind: 'digest', state, sent_at_ms: 1, map_epoch: 1, load_percent: 1 },
      ...{ control_version: version, data_version: version, disks: [], scrubs: [] },
    })
  const versionWhile = async (state: 'in' | 'down') => {
    await mutate(now => Object.assign(now.peers[1]!, { state }))
    return (await api.call('peer.list'))[1]!.version
  }
  try {
    report('leaving', '2.0.0')
    assert.equal([await versionWhile('down'), await versionWhile('in')], ['2.0.0', null])
    report('up', '3.0.0')
    assert.is(await versionWhile('in'), '3.0.0')
  } finally {
    await close()
  }
})

lifecycle.run()
