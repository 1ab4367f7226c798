// The API route with which a prompt or a dialog finds out which objects it shows.
import { Type } from 'typebox'
import { IdentitySchema } from '../../state/identities.ts'
import { define } from '../route.ts'
import { pathIdentities, visibleIdentities } from '../shown-checks.ts'
import { nameLengthMax, namesPerRequestMax } from '../shown-objects.ts'

/** The `identity.*` routes. */
export const identityRoutes = {
  'identity.list': define(
    {
      endpoint: 'POST /v1/identities',
      role: 'operator',
      isReadOnly: true,
      summary: 'List the objects that have these names, to notice later if one was replaced',
      body: Type.Object({
        names: Type.Array(Type.String({ maxLength: nameLengthMax }), {
          maxItems: namesPerRequestMax,
        }),
      }),
      reply: Type.Array(IdentitySchema),
    },
    async ({ services, caller, body }) => {
      await services.cluster.tryCatchUp()
      const state = await services.cluster.state()
      const paths = await Promise.all(body.names.map(name => pathIdentities(caller, name)))
      return [
        ...body.names.flatMap(name => visibleIdentities(state, caller, name)),
        ...paths.flat(),
      ]
    },
  ),
}
