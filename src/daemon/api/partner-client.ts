// Sends the requests of a mirror to a peer of the other cluster, through its remote API.
import { ApiClient } from '../../api/client.ts'
import type { Partner, PartnerAddress } from '../../services/mirrors/partner.ts'

/** A request that a silent link has swallowed must end, so that the job can try another peer. */
const timeoutMs = { greeting: 15_000, request: 120_000 }

/** Returns the client for one peer. It opens a connection for each request. */
export function dialPartner(address: PartnerAddress): Partner {
  const quick = new ApiClient(address, timeoutMs.greeting)
  const api = new ApiClient(address, timeoutMs.request)
  return {
    url: address.url,
    identify: () => quick.call('replica.identify'),
    create: body => api.call('replica.create', { body }),
    meet: body => quick.call('replica.meet', { body }),
    begin: body => api.call('replica.begin', { body }),
    open: body => quick.call('replica.open', { body }),
    wait: (secret, broken) =>
      (broken ? quick : api).call('channel.wait', { body: { secret, broken } }),
    commit: body => api.call('replica.commit', { body }),
  }
}
