// The API route that shows the settings of this peer. None of them is a secret.
import { Type } from 'typebox'
import { define } from '../route.ts'
import { Nullable } from './schemas.ts'

const Value = Type.Union([
  Type.Null(),
  Type.Boolean(),
  Type.Number(),
  Type.String(),
  Type.Array(Type.String()),
  Type.Record(Type.String(), Type.String()),
])

/** The `config.*` routes. */
export const configRoutes = {
  'config.show': define(
    {
      endpoint: 'GET /v1/config',
      summary: 'Show the settings with which the daemon of this peer runs',
      reply: Type.Object({
        settings: Type.Array(
          Type.Object(
            {
              name: Type.String(),
              value: Value,
              source: Type.String({ description: '`default`, a path, or a description' }),
              next_start: Type.Optional(Value),
            },
            { description: '`next_start` is present if a restart would change the value' },
          ),
        ),
        error: Nullable(Type.String({ description: 'why the daemon would not start again' })),
      }),
      worksWithoutCluster: true,
    },
    async ({ services }) => services.settings.show(),
  ),
}
