// Waits for the first start of a new service, if that outlasts the request which has created it.
import type { Api } from '../api/client.ts'
import type { Reply } from '../api/contract.ts'
import { sleep } from '../common/clock.ts'
import { ShoalError } from '../common/errors.ts'

/** A peer reports a failure for at least 30 s. */
const defaultPollMs = 2_000

/**
 * Returns the new service `name` once it is served, and passes each new reason for the wait to `note`.
 * @throws ShoalError `conflict` once it has failed on all of its peers, after deleting it; or if it is
 *   disabled meanwhile.
 */
export async function followFirstStart(
  api: Pick<Api, 'call'>,
  name: string,
  note: (text: string) => void,
  pollMs = defaultPollMs,
): Promise<Reply<'service.show'>> {
  note(`service ${name} is still starting; if you interrupt this command, it keeps trying`)
  const params = { name }
  const failures = new Map<string, string>()
  let noted = ''
  for (; ; await sleep(pollMs)) {
    const service = await api.call('service.show', { params })
    if (service.state === 'serving') return service
    if (service.state === 'disabled')
      throw new ShoalError('conflict', `service ${name} was disabled during its start`)
    for (const { name: peer, state, error } of service.peers) {
      const reason = `${peer}: ${error ?? `it is ${state}`}`
      if (['failed', 'unfit', 'down'].includes(state)) failures.set(peer, reason)
      if (state !== 'starting' || error === null || reason === noted) continue
      noted = reason
      note(reason)
    }
    if (service.peers.every(one => failures.has(one.name))) break
  }
  await api.call('service.delete', { params })
  throw new ShoalError('conflict', `service ${name} failed to start`, {
    why: [...failures.values()].join('; '),
    next: 'correct that, and retry',
  })
}
