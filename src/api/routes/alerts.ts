// The API routes for alert targets and silences. No reply contains the URL of a target.

import { Type } from 'typebox'
import { AlertTargetSchema } from '../../services/monitoring/alerts/schemas.ts'
import { define } from '../route.ts'
import { Default, Model, Name, Nullable, OrNull, Secret } from './schemas.ts'

const yearMs = 365 * 86_400_000

const SilencesSchema = Type.Array(
  Model('Silence', {
    code: Nullable(Type.String({ description: 'null covers all health codes' })),
    until: Type.String(),
    reason: Type.String(),
  }),
)

const NewTargetSchema = Model('NewAlertTarget', {
  name: Name,
  webhook: OrNull(Secret(Type.String({ description: 'an http or https URL' }))),
  smtp: OrNull(Secret(Type.String({ description: 'an smtp or smtps URL' }))),
  from: OrNull(Name),
  to: Default(Type.Array(Name, { maxItems: 32 }), []),
  severity: Default(Type.Enum(['warn', 'error']), 'warn'),
  replace: Type.Optional(Type.Boolean({ description: 'replace the target of this name' })),
})

const ByName = Type.Object({ name: Name })

/** The `alert.*` routes. */
export const alertRoutes = {
  'alert.list': define(
    {
      endpoint: 'GET /v1/alerts',
      summary: 'List the silences, and the latest notifications, oldest first',
      reply: Type.Object({
        silences: SilencesSchema,
        notifications: Type.Array(
          Type.Object({
            id: Type.String(),
            time: Type.String(),
            summary: Type.String(),
            pending: Type.Array(Type.String(), { description: 'targets that have yet to get it' }),
          }),
        ),
      }),
    },
    ({ services }) => services.alerts.list(),
  ),
  'alert.silence': define(
    {
      endpoint: 'POST /v1/alerts/silences',
      role: 'operator',
      summary: 'Stop announcing a health code, or all of them, for a duration; 0 ends the silence',
      body: Type.Object({
        code: OrNull(Name),
        for_ms: Type.Integer({ minimum: 0, maximum: yearMs }),
        reason: Default(Type.String({ minLength: 0, maxLength: 255 }), ''),
      }),
      reply: SilencesSchema,
    },
    ({ services, body }) => services.alerts.silence(body),
  ),
  'alert.list_targets': define(
    {
      endpoint: 'GET /v1/alerts/targets',
      summary: 'List the alert targets',
      reply: Type.Array(AlertTargetSchema),
    },
    ({ services }) => services.alerts.targets(),
  ),
  'alert.add_target': define(
    {
      endpoint: 'POST /v1/alerts/targets',
      summary: 'Add a webhook or a mail server as an alert target',
      body: NewTargetSchema,
      reply: AlertTargetSchema,
    },
    ({ services, body }) => services.alerts.addTarget(body, body.replace),
  ),
  'alert.compare_target': define(
    {
      endpoint: 'POST /v1/alerts/target-comparisons',
      summary: 'Validate an alert target, and check whether an equal one exists',
      isReadOnly: true,
      needsVoter: true,
      body: NewTargetSchema,
      reply: Type.Object({ equal: Type.Boolean() }),
    },
    async ({ services, body }) => ({ equal: await services.alerts.hasEqualTarget(body) }),
  ),
  'alert.remove_target': define(
    {
      endpoint: 'DELETE /v1/alerts/targets/:name',
      summary: 'Remove an alert target',
      params: ByName,
    },
    async ({ services, params }) => {
      await services.alerts.removeTarget(params.name)
      return null
    },
  ),
  'alert.test': define(
    {
      endpoint: 'POST /v1/alerts/targets/:name/test',
      role: 'operator',
      summary: 'Send a test message from this peer to an alert target',
      params: ByName,
      worksWithoutQuorum: true,
    },
    async ({ services, params }) => {
      await services.alerts.test(params.name)
      return null
    },
  ),
}
