// The API route that shows the settings of this peer. None of them is a secret.
import { Type } from 'typebox'
import type { ConfigView } from '../../common/config-report.ts'
import { whyTooOld } from '../../common/older-daemon.ts'
import { installedVersion } from '../../common/version.ts'
import { define } from '../route.ts'
import type { Services } from '../services.ts'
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
              ignored: Type.Optional(
                Type.String({ description: 'the value in the file, which the cluster overrides' }),
              ),
            },
            { description: '`next_start` is present if a restart would change the value' },
          ),
        ),
        error: Nullable(Type.String({ description: 'why the daemon would not start again' })),
      }),
      worksWithoutCluster: true,
    },
    async ({ services }) => {
      const view = await readSettings(services)
      const joined = await joinedSettings(services)
      return { ...view, settings: view.settings.map(one => overridden(one, joined[one.name])) }
    },
  ),
}

/** Returns the settings that the cluster has kept since this peer joined it, or none if it is no member. */
async function joinedSettings({ membership, peers }: Services): Promise<Record<string, string>> {
  // Without the data process, only the file is known.
  const own = await membership.show().then(
    ({ peer }) => peers.show(peer),
    () => null,
  )
  return own ? { 'peer.name': own.name, 'peer.rack': own.rack, 'peer.zone': own.zone } : {}
}

/** Replaces the value of a setting with the cluster's, which no restart changes. */
function overridden(setting: ConfigView['settings'][number], value: string | undefined) {
  if (value === undefined) return setting
  const { next_start: inFile = setting.value, ...running } = setting
  // Null is the default of the name, which stands for that of the host.
  if ([inFile, running.value].every(one => one === value || one === null)) return running
  const isIgnored = typeof inFile === 'string' && inFile !== '' && inFile !== value
  return { name: setting.name, value, source: 'the cluster', ...(isIgnored && { ignored: inFile }) }
}

/** Returns the settings of this peer, with the reason why its daemon would not start again. */
export async function readSettings({ settings, versions, cluster }: Services): Promise<ConfigView> {
  const view = await settings.show()
  const [installed, running] = [await installedVersion(), versions().control]
  const state = installed === running ? null : await cluster.state().catch(() => null)
  const isAtNewestLevel = state !== null && state.level >= state.level_newest
  return { ...view, error: view.error ?? whyTooOld(installed, running, isAtNewestLevel) }
}
