// The cases of the actions on policies, projects, tokens, alerts, hosts, tasks, disks and peers.
import { writeFileSync } from 'node:fs'
import { createPolicy } from '../../../helpers/cluster/api.ts'
import { freeAddress } from '../../../helpers/free-address.ts'
import { until } from '../../../helpers/until.ts'
import type { CasesOf, DialogCase, Setup } from './case.ts'
import { dayMs, MiB, type Stage } from './stage.ts'

type Prepare = DialogCase['prepare']

/** Returns an administrator's case for the button `VERB NAME` of an object that `create` makes. */
function inRow(
  page: string,
  verb: string,
  create: (stage: Stage, name: string) => Promise<unknown>,
  more: Partial<Setup> = {},
): DialogCase {
  const prepare: Prepare = async (stage, inProject) => {
    // The prefix of a project must not begin with that of another.
    const name = `x${inProject}`
    await create(stage, name)
    return { page, button: `${verb} ${name}`, ...more }
  }
  return { role: 'admin', prepare }
}

/** Returns the case of an edit of a new policy. One that stayed would keep a peer from being stopped. */
function onPolicy(verb: string, changed: Setup['changed']): DialogCase {
  const prepare: Prepare = async (stage, name) => {
    await policy(stage, name)
    const verify = () => stage.call('policy.delete', undefined, name)
    return { page: 'policies', button: `${verb} ${name}`, changed, verify }
  }
  return { role: 'admin', edits: true, prepare }
}

const policy = (stage: Stage, name: string) =>
  createPolicy(stage.near.api, name, { copies: 3, pg_count: 1 })
const project = (stage: Stage, name: string) => stage.call('project.create', { name })
const token = (stage: Stage, name: string) =>
  stage.call('token.create', { name, role: 'viewer', ttl_ms: dayMs })
const webhook = (stage: Stage, name: string) =>
  stage.call('alert.add_target', { name, webhook: stage.receivers.webhookUrl })

const projectLimits = {
  ...{
    size_max: '1TiB',
    used_max: '1GiB',
    volumes_max: '9',
    snapshots_max: '9',
    lock_max_ms: '7d',
  },
  ...{ iops_max: '900', read_iops_max: '900', write_iops_max: '900', burst_ms: '1m' },
  ...{ bandwidth_max: '9MiB', read_bandwidth_max: '9MiB', write_bandwidth_max: '9MiB' },
  ...{ policies: 'second, third', images: 'debian, ubuntu@26' },
}
const policyLimits = {
  iops_max: '900',
  bandwidth_max: '9MiB',
  snapshot_space_max: '50%',
  overcommit_max: '2',
}
const lacksDisks = /select "Accept fewer replicas or shards for now"/

export const clusterCases: CasesOf<
  'policy' | 'project' | 'token' | 'alert' | 'host' | 'portal' | 'task'
> = {
  'policy.create': {
    role: 'admin',
    prepare: async (stage, name) => ({
      page: 'policies',
      button: 'Create policy',
      required: { name },
      changed: { copies: '4', class: 'flash:1,hdd:2', allow_short: { copies: '4' } },
      refused: { copies: lacksDisks },
      verify: () => stage.call('policy.delete', undefined, name),
    }),
  },
  'policy.edit': onPolicy('Edit', {
    copies: '2',
    min_in_sync: '3',
    class: 'flash:1,hdd:2',
    allow_short: { copies: '4' },
  }),
  'policy.configure': onPolicy('Configure', policyLimits),
  'policy.delete': inRow('policies', 'Delete', policy),
  'project.create': {
    role: 'admin',
    prepare: async (stage, name) => ({
      page: 'projects',
      button: 'Create project',
      required: { name: `x${name}` },
      changed: { prefix: `y${name}-`, ...projectLimits },
      verify: () => stage.call('project.delete', undefined, `x${name}`),
    }),
  },
  'project.edit': {
    ...inRow('projects', 'Limits', project, { changed: projectLimits }),
    edits: true,
  },
  'project.suspend': inRow('projects', 'Suspend', project),
  'project.resume': inRow('projects', 'Resume', async (stage, name) => {
    await project(stage, name)
    await stage.call('project.set', { suspended: true }, name)
  }),
  'project.delete': inRow('projects', 'Delete', project, {
    changed: { backups: { volumes: 'on' } },
  }),
  'token.create': {
    role: 'admin',
    prepare: async (_, name) => ({
      page: 'tokens',
      button: 'Create token',
      required: { name },
      changed: { project: 'lab', ttl_ms: '365d' },
    }),
  },
  'token.renew': inRow('tokens', 'Renew', token, { changed: { ttl_ms: '7d' } }),
  'token.revoke': inRow('tokens', 'Revoke', token),
  'alert.add_webhook': {
    role: 'admin',
    prepare: async ({ receivers }, name) => ({
      page: 'alerts',
      button: 'Add webhook',
      required: { name, webhook: receivers.webhookUrl },
    }),
  },
  'alert.add_smtp': {
    role: 'admin',
    prepare: async ({ receivers }, name) => ({
      page: 'alerts',
      button: 'Add mail target',
      required: { name, smtp: receivers.smtpUrl, from: 'shoal@example.com', to: 'ops@example.com' },
    }),
  },
  'alert.test': { ...inRow('alerts', 'Test', webhook), role: 'operator' },
  'alert.remove': inRow('alerts', 'Remove', webhook),
  'alert.silence': {
    role: 'operator',
    prepare: async () => ({
      page: 'alerts',
      button: 'Silence',
      changed: { code: 'degraded', for_ms: '2h', reason: 'a new rack' },
    }),
  },
  'alert.end_silence': {
    role: 'operator',
    prepare: async stage => {
      await stage.call('alert.silence', { code: 'clock_skew', for_ms: dayMs, reason: '' })
      return { page: 'alerts', button: 'End silence of clock_skew' }
    },
  },
  'host.create': {
    role: 'admin',
    prepare: async (_, name) => ({
      page: `exports?match=${name}`,
      button: 'Add host for iSCSI',
      required: { name, initiators: `iqn.2020-01.test:${name}` },
      changed: { networks: '192.0.2.0/24' },
    }),
  },
  'host.delete': inRow('exports', 'Delete', (stage, name) => stage.iscsiHost(name)),
  'portal.set': {
    role: 'admin',
    prepare: async () => ({
      page: 'exports',
      button: 'Set portal for iSCSI',
      required: { address: await freeAddress() },
    }),
  },
  'task.pause': {
    role: 'operator',
    prepare: async () => ({ page: 'tasks', button: 'Pause rebuild' }),
  },
  'task.resume': {
    role: 'operator',
    prepare: async stage => {
      await stage.call('task.pause', undefined, 'rebuild')
      return { page: 'tasks', button: 'Resume rebuild' }
    },
  },
  'task.cancel': {
    role: 'operator',
    prepare: async (stage, name) => {
      await stage.slowBackup(name)
      return { page: 'tasks', button: new RegExp(`^Cancel .*${name}`) }
    },
  },
}

/** Returns a case on the page of a new disk, which `isDrained` if that is given. */
function onDisk(role: DialogCase['role'], button: string, isDrained = false): DialogCase {
  const prepare: Prepare = async (stage, name) => {
    const disk = await stage.disk(name)
    const change = { type: 'disk_state', disk, state: 'draining' } as const
    if (isDrained) await stage.call('placement.change', { change })
    const isEmpty = async () => (await stage.call('disk.show', undefined, `${disk}`)).groups === 0
    if (button === 'Remove') await until('the drain', isEmpty)
    return { page: `disks/${disk}`, button, ...(button === 'Replace' && newDisk(stage, name)) }
  }
  return { role, prepare }
}

function newDisk(stage: Stage, name: string): Partial<Setup> {
  const used = stage.pathFor(`${name}-used`)
  writeFileSync(used, Buffer.alloc(MiB, 'data'))
  const required = { path: stage.pathFor(`${name}-new`), size: '128MiB' }
  return { required, changed: { size: '160MiB', wipe: { path: used } } }
}

/** Returns a case on the page of p3, after `before`. */
function onPeer(
  button: string,
  before: (stage: Stage) => Promise<unknown>,
  more: Partial<Setup> = {},
): DialogCase {
  const prepare: Prepare = async stage => {
    await before(stage)
    return { page: 'peers/p3', button, ...more }
  }
  return { role: 'operator', prepare }
}

const maintenance = (for_ms: number) => async (stage: Stage) => {
  await stage.call('peer.maintenance', { for_ms, force: true }, 'p3')
  if (for_ms > 0) return
  await until('a safe stop', async () => (await stage.call('peer.ok_to_stop', undefined, 'p3')).ok)
}

/** These change the pool, so they run after the others. */
export const hardwareCases: CasesOf<'disk' | 'peer'> = {
  'peer.start_maintenance': onPeer('Start maintenance', maintenance(0), {
    changed: { for_ms: '2h' },
  }),
  'peer.end_maintenance': onPeer('End maintenance', maintenance(dayMs)),
  'disk.scrub': { role: 'operator', prepare: async () => ({ page: 'disks/1', button: 'Scrub' }) },
  'disk.add': {
    role: 'admin',
    prepare: async (stage, name) => ({
      page: 'peers/p1',
      button: 'Add disk',
      ...newDisk(stage, name),
    }),
  },
  'disk.drain': onDisk('operator', 'Drain'),
  'disk.undrain': onDisk('operator', 'Stop draining', true),
  'disk.remove': onDisk('admin', 'Remove', true),
  'disk.replace': onDisk('admin', 'Replace'),
  'peer.drain': onPeer('Drain', stage => stage.near.run('peer undrain p3')),
  'peer.undrain': onPeer('Stop draining', stage => stage.near.run('peer drain p3 --confirm p3')),
  'peer.replace': {
    role: 'admin',
    prepare: async stage => ({
      page: 'peers/p3',
      button: 'Replace',
      required: { successor: 'p2' },
      verify: () => stage.near.run('task cancel replace-p3'),
    }),
  },
}
