// Tests what `shoal status` says on a peer whose data process hangs.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ShoalError } from '../../../src/common/errors.ts'
import { failure, startApi } from '../../helpers/fixtures/api-fixture.ts'

const test = suite('hung data process')

test('the status names it, and does not advise to run the status there', async () => {
  const { api, data, close } = await startApi(one => Object.assign(one, { selfId: 1 }))
  try {
    data.overrides.set('state.get', () => {
      throw new ShoalError('timeout', 'state.get took longer than 30 s')
    })
    const { message, next } = await failure(api.call('status.show'), 'timeout')
    assert.match(message, 'data process of this peer does not respond')
    assert.match(next!, 'on another peer')
  } finally {
    await close()
  }
})

test('once it has missed its heartbeats, the status and the metrics do not wait for it', async () => {
  const { api, data, peer, close } = await startApi(one => Object.assign(one, { selfId: 1 }))
  try {
    peer.recordHeartbeat(true)
    data.calls.length = 0
    assert.match((await failure(api.call('status.show'), 'timeout')).message, 'does not respond')
    assert.match(await api.text('/metrics'), 'shoal_control_connected 0')
    assert.equal(
      data.calls.map(call => call.method),
      [],
    )
  } finally {
    await close()
  }
})

test('a status that is already waiting ends when the heartbeats are missed', async () => {
  const { api, data, peer, close } = await startApi(one => Object.assign(one, { selfId: 1 }))
  try {
    data.overrides.set('state.get', () => {
      peer.recordHeartbeat(true)
      return new Promise(() => undefined)
    })
    assert.match((await failure(api.call('status.show'), 'timeout')).why!, 'heartbeats')
  } finally {
    await close()
  }
})

test.run()
