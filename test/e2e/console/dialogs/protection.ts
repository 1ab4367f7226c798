// The cases of the actions on schedules, backups and mirrors.
import * as assert from 'uvu/assert'
import { newAgeIdentity } from '../../../../src/common/age-identity.ts'
import { s3Account } from '../../../helpers/object-stores/object-store.ts'
import type { CasesOf, DialogCase } from './case.ts'
import { dayMs, type Stage } from './stage.ts'

const keep = [{ period_ms: dayMs, count: 7 }]
const daily = { every_ms: dayMs, keep }

/** Adds a schedule with a time of day, and then renames its volume to `name`. */
async function timedSchedule(stage: Stage, name: string, target: string | null): Promise<void> {
  const only = [`${name}-old`]
  await stage.volume(only[0]!)
  await stage.call('named_schedule.set', { name, only, target, at: '02:30', ...daily })
  await stage.call('volume.rename', { name }, only[0])
}

function onBackup(verb: string): DialogCase['prepare'] {
  return async (stage, name) => {
    await stage.volume(name)
    const button = `${verb} nas/${name}@${await stage.near.backUp(name, 'nas')}`
    const required = verb === 'Restore' ? { name: `${name}-back` } : undefined
    return {
      page: `backups/nas?match=${name}`,
      button,
      required,
      changed: { name: `${name}-other` },
    }
  }
}

/** Returns a case on the page of a new mirror, after `before`. */
function onMirror(
  role: DialogCase['role'],
  button: string,
  before?: (stage: Stage, name: string) => Promise<unknown>,
): DialogCase {
  const prepare: DialogCase['prepare'] = async (stage, name) => {
    await stage.mirror(name)
    await before?.(stage, name)
    const changed = { every_ms: '2d', limit: '50MiB', keep: '7d,8w' }
    const verify = button === 'Edit' ? () => stage.assertNothingOwed(name) : undefined
    return { page: `mirrors/${name}`, button, changed, verify }
  }
  return { role, prepare }
}

async function remoteValues(stage: Stage, name: string) {
  const far = await stage.far()
  const { token } = await far.api.call('token.create', {
    body: { name, role: 'mirror', ttl_ms: dayMs },
  })
  return { urls: far.peer('p1').url, token, ca: (await far.api.call('remote.show')).ca! }
}

/** The variants of `schedule.edit`, besides that for a named schedule of snapshots. */
export const scheduleVariants: Record<string, DialogCase> = {
  "a volume's own backups": {
    role: 'admin',
    edits: true,
    prepare: async (stage, volume) => {
      await stage.volume(volume)
      await stage.call('backup.schedule', {
        volume,
        target: 'nas',
        ...daily,
        keep_min: 5,
        limit: 2 ** 20,
      })
      const verify = async (field?: string) => {
        const { backups } = await stage.call('backup.status')
        const { every_ms, keep_ms, keep_min, limit } = backups.find(one => one.volume === volume)!
          .schedule!
        const days = { every_ms: [2, 8], keep: [1, 14] }[field!] ?? [1, 7]
        assert.equal([every_ms / dayMs, keep_ms / dayMs, keep_min, limit], [...days, 5, 2 ** 20])
        await stage.assertNothingOwed(volume)
      }
      const button = `Edit schedule of ${volume} to nas`
      return {
        page: `backups?match=${volume}`,
        button,
        changed: { every_ms: '2d', keep: '14d' },
        verify,
      }
    },
  },
  'backups at a time of day': {
    role: 'admin',
    edits: true,
    prepare: async (stage, name) => {
      await timedSchedule(stage, name, 'nas')
      await stage.near.backUp(name, 'nas')
      const changed = { every_ms: '12h', at: '', keep: '3d' }
      return { page: `volumes/${name}`, button: `Edit schedule of ${name} to nas`, changed }
    },
  },
  resets: {
    role: 'admin',
    edits: true,
    prepare: async (stage, name) => {
      await stage.clone(name)
      await stage.call('named_schedule.set', { name, only: [name], every_ms: dayMs, reset: true })
      const changed = { every_ms: '2d', at: '03:00' }
      return { page: `volumes/${name}`, button: `Edit schedule ${name}`, changed }
    },
  },
}

export const protectionCases: CasesOf<
  'schedule' | 'backup' | 'backup_target' | 'remote' | 'mirror'
> = {
  'schedule.add': {
    role: 'admin',
    prepare: async (stage, name) => {
      await stage.volume(name)
      const changed = { every_ms: '2h', at: '02:30', keep: '48h', lock_ms: '1h', name }
      return { page: `volumes/${name}`, button: `Add schedule to ${name}`, changed }
    },
  },
  'schedule.edit': {
    role: 'admin',
    edits: true,
    prepare: async (stage, name) => {
      await timedSchedule(stage, name, null)
      const changed = { every_ms: '2d', at: '04:00', keep: '14d,8w' }
      const verify = () => stage.assertNothingOwed(name)
      return { page: `volumes/${name}`, button: `Edit schedule ${name}`, changed, verify }
    },
  },
  'schedule.remove': {
    role: 'customer',
    prepare: async (stage, name) => {
      await stage.volume(name)
      await stage.call('schedule.add', daily, name)
      return { page: `volumes/${name}`, button: 'Remove schedule 1d' }
    },
  },
  'schedule.edit_own': {
    role: 'customer',
    edits: 'by replacing',
    prepare: async (stage, name) => {
      await stage.volume(name)
      await stage.call('schedule.add', daily, name)
      const changed = { keep: '9d', lock_ms: '1h' }
      return { page: `volumes/${name}`, button: 'Edit schedule 1d', changed }
    },
  },
  'schedule.remove_named': {
    role: 'admin',
    prepare: async (stage, name) => {
      await timedSchedule(stage, name, 'nas')
      await stage.near.backUp(name, 'nas')
      return { page: `backups?match=${name}`, button: `Remove schedule of ${name} to nas` }
    },
  },
  'schedule.resets': {
    role: 'admin',
    prepare: async (stage, name) => {
      await stage.clone(name)
      const place = { page: `volumes/${name}`, button: `Schedule resets to ${name}` }
      return { ...place, required: { name }, changed: { every_ms: '2d', at: '03:00' } }
    },
  },
  'backup.create': {
    role: 'customer',
    prepare: async (stage, name) => {
      for (const one of [name, `${name}-other`]) await stage.volume(one)
      const changed = { volume: `${name}-other`, limit: '10MiB' }
      return { page: `volumes/${name}`, button: `Back up ${name}`, changed }
    },
  },
  'backup.schedule': {
    role: 'admin',
    prepare: async (stage, name) => {
      await stage.volume(name)
      const changed = { every_ms: '2d', at: '02:30', keep_ms: '7d,4w', limit: '10MiB', name }
      return {
        page: `backups?match=${name}`,
        button: 'Add schedule',
        required: { volume: name },
        changed,
      }
    },
  },
  'backup.unschedule': {
    role: 'admin',
    prepare: async (stage, volume) => {
      await stage.volume(volume)
      await stage.call('backup.schedule', { volume, target: 'nas', ...daily })
      return { page: `backups?match=${volume}`, button: `Remove schedule of ${volume} to nas` }
    },
  },
  'backup.cancel': {
    role: 'customer',
    prepare: async (stage, name) => {
      await stage.slowBackup(name)
      return { page: `backups?match=${name}`, button: `Cancel of ${name} to nas` }
    },
  },
  'backup.restore': { role: 'customer', prepare: onBackup('Restore') },
  'backup.delete': { role: 'admin', prepare: onBackup('Delete') },
  'backup_target.add': {
    role: 'admin',
    prepare: async (stage, name) => {
      const { endpoint } = await stage.s3()
      const { ca } = await stage.call('remote.show')
      return {
        page: `backups?match=${name}`,
        button: 'Add target',
        // Without an endpoint, the peer would contact Amazon.
        required: { name: `z-${name}`, url: `s3://backups/${name}`, endpoint, ...s3Account },
        changed: {
          endpoint: 'http://127.0.0.1:1',
          region: 'eu-west-1',
          ca: ca!,
          key: `${newAgeIdentity()}X`,
        },
        refused: { endpoint: /cannot reach.*check the port/is, key: /key/ },
      }
    },
  },
  'backup_target.remove': {
    role: 'admin',
    prepare: async (stage, name) => {
      await stage.target(`z-${name}`)
      return { page: 'backups', button: `Remove z-${name}` }
    },
  },
  'remote.add': {
    role: 'admin',
    prepare: async (stage, name) => {
      const { ca, ...values } = await remoteValues(stage, name)
      await stage.call('remote.remove', undefined, 'far')
      const required = { name: 'far', ...values, ca }
      return { page: 'mirrors', button: 'Add remote', required, changed: { ca: `${ca}\n${ca}` } }
    },
  },
  'remote.remove': {
    role: 'admin',
    prepare: async (stage, name) => {
      const { urls, ...values } = await remoteValues(stage, name)
      const verify = () => stage.call('remote.add', { name: 'far', urls: [urls], ...values })
      return { page: 'mirrors', button: 'Remove far', verify }
    },
  },
  'mirror.create': {
    role: 'admin',
    prepare: async (stage, name) => {
      await stage.far()
      await stage.volume(name)
      const changed = { every_ms: '1h', policy: 'second', limit: '10MiB' }
      return {
        page: 'mirrors',
        button: 'Create mirror',
        required: { name, volumes: name },
        changed,
      }
    },
  },
  'mirror.edit': { ...onMirror('admin', 'Edit'), edits: true },
  'mirror.sync': onMirror('operator', 'Sync'),
  'mirror.pause': onMirror('operator', 'Pause'),
  'mirror.resume': onMirror('operator', 'Resume', (stage, name) =>
    stage.call('mirror.pause', undefined, name),
  ),
  'mirror.demote': onMirror('admin', 'Demote'),
  'mirror.promote': onMirror('admin', 'Promote', async (stage, name) => {
    await stage.call('mirror.demote', undefined, name)
    await stage.near.untilMirror(name, 'the handover', one => one.role === 'secondary')
  }),
  'mirror.resync': onMirror('admin', 'Resync', async (stage, name) => {
    const far = await stage.far()
    await far.api.call('mirror.promote', { params: { name }, body: { force: true } })
    await stage.call('mirror.sync', undefined, name)
    await stage.near.untilMirror(name, 'the divergence', one => one.state === 'diverged')
  }),
  'mirror.delete': onMirror('admin', 'Delete'),
}
