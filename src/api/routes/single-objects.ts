// The routes that read one object of a kind that has only a list. Each picks its entry from that list, so
// it has the list's role, and shows no more than the list shows to the caller.
import { type TSchema, Type } from 'typebox'
import { ShoalError } from '../../common/errors.ts'
import type { Endpoint } from '../endpoints.ts'
import type { Route } from '../route.ts'
import { accessRoutes } from './access.ts'
import { alertRoutes } from './alerts.ts'
import { backupExportRoutes } from './backup-exports.ts'
import { backupTargetRoutes } from './backup-targets.ts'
import { clusterRoutes } from './cluster.ts'
import { deviceRoutes } from './devices.ts'
import { iscsiRoutes } from './iscsi.ts'
import { keyRoutes } from './keys.ts'
import { mirrorRoutes } from './mirrors.ts'
import { projectRoutes } from './projects.ts'
import { scheduleRoutes } from './schedules.ts'

type None = Record<string, never>

/** Returns the route at `endpoint`, whose last part is the value of the field `key` in an entry of `list`. */
function oneOf<Q, Row extends object, Key extends keyof Row & string>(
  list: Route<None, Q, None, Row[]>,
  what: string,
  endpoint: Endpoint,
  key: Key,
): Route<Record<string, Row[Key]>, None, None, Row> {
  const parameter = endpoint.split(':')[1]!
  const { items } = list.reply as { items: { properties: Record<string, TSchema> } }
  const { query: _, isRepeated: __, ...shared } = list
  return {
    ...shared,
    endpoint,
    summary: `Show one ${what}`,
    params: Type.Object({ [parameter]: items.properties[key]! }),
    reply: items,
    run: async input => {
      const rows = await list.run({ ...input, params: {}, query: {} as Q })
      const found = rows.findLast(one => one[key] === input.params[parameter])
      if (found) return found
      throw new ShoalError('not_found', `there is no ${what} ${input.params[parameter]}`)
    },
  }
}

/** The routes that show one entry of a list. */
export const singleObjectRoutes = {
  'alert.show_target': oneOf(
    alertRoutes['alert.list_targets'],
    'alert target',
    'GET /v1/alerts/targets/:name',
    'name',
  ),
  'backup_export.show': oneOf(
    backupExportRoutes['backup_export.list'],
    'export of a backup',
    'GET /v1/backup-exports/:id',
    'id',
  ),
  'backup_target.show': oneOf(
    backupTargetRoutes['backup_target.list'],
    'backup target',
    'GET /v1/backup-targets/:name',
    'name',
  ),
  'cluster.show_token': oneOf(
    clusterRoutes['cluster.list_tokens'],
    'join token',
    'GET /v1/cluster/tokens/:id',
    'id',
  ),
  'device.show': oneOf(
    deviceRoutes['device.list'],
    'device of volume',
    'GET /v1/devices/:volume',
    'volume',
  ),
  'export.show': oneOf(deviceRoutes['export.list'], 'export', 'GET /v1/exports/:id', 'id'),
  'key.show': oneOf(keyRoutes['key.list'], 'cluster key', 'GET /v1/keys/:id', 'id'),
  'named_schedule.show': oneOf(
    scheduleRoutes['named_schedule.list'],
    'schedule',
    'GET /v1/named-schedules/:name',
    'name',
  ),
  'portal.show': oneOf(
    iscsiRoutes['portal.list'],
    'iSCSI portal of peer',
    'GET /v1/iscsi/portals/:name',
    'peer',
  ),
  'project.show': oneOf(projectRoutes['project.list'], 'project', 'GET /v1/projects/:name', 'name'),
  'remote.show_cluster': oneOf(
    mirrorRoutes['remote.list'],
    'remote cluster',
    'GET /v1/remotes/:name',
    'name',
  ),
  'token.show': oneOf(accessRoutes['token.list'], 'token', 'GET /v1/tokens/:name', 'name'),
}
