// Calls the REST API of a test cluster's peer directly. This is much faster than starting the CLI
// for each command.
import { ApiClient } from '../../../src/api/client.ts'
import type { Contract } from '../../../src/api/contract.ts'
import { ShoalError } from '../../../src/common/errors.ts'
import { sleep } from '../sleep.ts'

type NewPolicy = Contract['policy.create']['body']

const retryMs = 50

/** Returns a client for a server address of the form `unix:PATH`. */
export function apiOf(server: string): ApiClient {
  return new ApiClient(server.replace(/^unix:/, ''))
}

/** Creates a policy. The fields that `settings` omits have their defaults. */
export function createPolicy(api: ApiClient, name: string, settings: Partial<NewPolicy>) {
  const unset = { copies: null, min_in_sync: null, class: null, pg_count: null, dry_run: false }
  const body = { name, failure_domain: 'peer', ...unset, ...settings } as const
  return api.call('policy.create', { body })
}

/** Creates a volume of `size` bytes. */
export function createVolume(api: ApiClient, name: string, size: number, policy = 'default') {
  return api.call('volume.create', { body: { name, size, policy, block_size: 512 } })
}

/**
 * Exports a volume over NBD. Retries while another peer's lease is valid, an election is in
 * progress or the peer is starting.
 */
export async function exportAt(
  api: ApiClient,
  volume: string,
  options: { takeover?: boolean; limitMs: number },
): Promise<{ id: number; uri: string }> {
  const body = { volume, kind: 'nbd', takeover: options.takeover === true } as const
  return retry(options.limitMs, () => api.call('export.create', { body }))
}

/** Calls `request` until it no longer throws a `ShoalError`. Rethrows the error after `limitMs`. */
export async function retry<T>(limitMs: number, request: () => Promise<T>): Promise<T> {
  const end = Date.now() + limitMs
  for (;;) {
    try {
      return await request()
    } catch (thrown) {
      if (!(thrown instanceof ShoalError) || Date.now() > end) throw thrown
    }
    await sleep(retryMs)
  }
}

/** Waits until the volume's head is active at this peer. Throws after `limitMs`. */
export async function waitUntilServed(
  api: ApiClient,
  volume: string,
  limitMs: number,
): Promise<void> {
  const end = Date.now() + limitMs
  for (;;) {
    const served = await retry(limitMs, () => api.call('device.list'))
    if (served.some(one => one.volume === volume && one.state === 'active')) return
    if (Date.now() > end)
      throw new Error(`${volume} was not served within ${limitMs} ms: ${JSON.stringify(served)}`)
    await sleep(retryMs)
  }
}
