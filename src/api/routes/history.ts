// The API route of `shoal history`.
import { Type } from 'typebox'
import { define } from '../route.ts'
import { Model, Nullable } from './schemas.ts'

const Outcome = Type.Enum(['started', 'done', 'refused', 'failed'], {
  description: 'a request that has started or failed may or may not have taken effect',
})

const EntrySchema = Model('HistoryEntry', {
  id: Type.Integer(),
  time: Type.String(),
  actor: Type.String({
    description: 'token NAME, user NAME, daemon, cluster or unknown',
  }),
  peer: Type.String({ description: 'the peer that served the request' }),
  origin: Nullable(Type.String({ description: 'the remote address, or the forwarding peer' })),
  operation: Type.String(),
  input: Type.String({ description: 'the path parameters, query and body, each as JSON' }),
  outcome: Outcome,
  error: Nullable(Type.String()),
})

/** The `history.*` routes. */
export const historyRoutes = {
  'history.list': define(
    {
      endpoint: 'GET /v1/history',
      summary: 'List the newest changes and refused requests with their actors, oldest first',
      query: Type.Object({
        limit: Type.Optional(Type.Integer({ minimum: 1, description: 'default: 100' })),
        before: Type.Optional(Type.Integer({ minimum: 1, description: 'only lower IDs' })),
        since_ms: Type.Optional(Type.Integer({ description: 'ms since the Unix epoch' })),
        outcome: Type.Optional(Outcome),
        match: Type.Optional(
          Type.String({ minLength: 0, description: 'text that an entry must contain' }),
        ),
        input_length: Type.Optional(
          Type.Integer({ minimum: 1, description: 'cut each input to this many characters' }),
        ),
      }),
      reply: Type.Array(EntrySchema),
    },
    async ({ services, caller, query: { input_length = Infinity, ...query } }) => {
      const { prefix, project } = caller
      const entries = await services.history.list({ limit: 100, ...query, prefix, project })
      const cut = (text: string) =>
        text.length > input_length ? `${text.slice(0, input_length)}…` : text
      return entries.map(entry => ({ ...entry, input: cut(entry.input) }))
    },
  ),
}
