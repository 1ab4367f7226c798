// The API routes for the tie-breaker of a cluster with two voters. The handlers delegate to
// src/services/tie-breaker.
import { Type } from 'typebox'
import { tieBreakerView } from '../../services/cluster/membership/voters.ts'
import { requireLocalCaller } from '../access/provisioning.ts'
import { define } from '../route.ts'
import { bucketFields } from './backup-targets.ts'
import { Model, Nullable } from './schemas.ts'

const TieBreakerSchema = Model('TieBreaker', {
  url: Type.String({ description: 'the bucket or the directory, `operator` or `none`' }),
  endpoint: Nullable(Type.String()),
  state: Type.Enum(['ready', 'pending', 'failed', 'unused'], {
    description: '`unused` unless exactly two peers that can vote are up',
  }),
  voters: Type.Array(Type.String()),
  safety: Type.String(),
})

/** The `tie_breaker.*` routes, and those with which a peer continues without the others. */
export const tieBreakerRoutes = {
  'tie_breaker.show': define(
    {
      endpoint: 'GET /v1/cluster/tie-breaker',
      summary: 'Show the tie-breaker, and whether both voters can use it',
      reply: TieBreakerSchema,
    },
    async ({ services }) => {
      // A change is forwarded to a voter, so this peer may not have applied it yet.
      await services.cluster.tryCatchUp()
      return tieBreakerView(await services.cluster.state())
    },
  ),
  'tie_breaker.set': define(
    {
      endpoint: 'POST /v1/cluster/tie-breaker',
      needsVoter: true,
      summary: 'Test and set the tie-breaker with which two peers both vote, or remove it',
      body: Type.Object({
        url: Type.String({
          maxLength: 255,
          description: 's3://BUCKET/PREFIX, file:///DIRECTORY, `operator` or `none`',
        }),
        ...bucketFields,
      }),
      reply: TieBreakerSchema,
    },
    async input => {
      const { services, body } = input
      if (body.url.startsWith('file:')) requireLocalCaller(input, 'using a directory')
      // They would be sent to an endpoint of the caller's choice.
      if (body.peer_credentials) requireLocalCaller(input, 'using the credentials of the peers')
      await services.sites.tieBreaker.set(body)
      return tieBreakerView(await services.cluster.state())
    },
  ),
  'cluster.vouch': define(
    {
      endpoint: 'POST /v1/cluster/vouch',
      worksWithoutQuorum: true,
      summary: 'Declare that this peer was not restored from a snapshot, so that it can continue',
      reply: Type.Object({ peer: Type.String() }),
    },
    async input => {
      requireLocalCaller(input, 'vouching for a peer')
      return { peer: await input.services.sites.tieBreaker.vouch() }
    },
  ),
  'cluster.continue_alone': define(
    {
      endpoint: 'POST /v1/cluster/continue-alone',
      worksWithoutQuorum: true,
      summary: 'Continue without the other of two voters, with the consent of the operator',
      reply: TieBreakerSchema,
    },
    async input => {
      requireLocalCaller(input, 'continuing alone')
      await input.services.sites.tieBreaker.continueAlone()
      return tieBreakerView(await input.services.cluster.state())
    },
  ),
}
