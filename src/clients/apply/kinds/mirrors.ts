// The sections `[[remote]]` and `[[mirror]]` of a cluster file. They describe this side. The role of a mirror
// is not a part of them, because a failover changes it.
import { defaults } from '../../../common/defaults.ts'
import { ShoalError } from '../../../common/errors.ts'
import { hasRemotePolicy } from '../../../common/if-absent.ts'
import { keepsLess } from '../../../common/retention.ts'
import * as is from '../fields.ts'
import { type Context, defineKind, type Entry, required, type Values } from '../kind.ts'

const url = is.textual(text => {
  const bare = text.replace(/\/$/, '')
  return /:\d+$/.test(bare) ? bare : `${bare}:${defaults.apiPort}`
}, String)

const remoteFields = {
  name: is.text,
  urls: is.set(url),
  token_file: is.writeOnly(is.text),
  ca_file: is.writeOnly(is.text),
}

/** How `shoal apply` reads, creates, changes and removes the section `[[remote]]` of a cluster file. */
export const remotes = defineKind({
  section: 'remote',
  fields: remoteFields,
  secrets: ['token_file', 'ca_file'],
  id: ['name'],
  read: async api =>
    (await api.call('remote.list')).map(({ name, urls }) => ({ name, urls: urls.toSorted() })),
  create: (wanted, context) => addRemote(wanted, false, context),
  change: (current, changes, context) => addRemote({ ...current, ...changes }, true, context),
  remove: ({ name }, { api }) => ({ run: () => api.call('remote.remove', { params: { name } }) }),
})

function addRemote(
  { name, urls, token_file, ca_file }: Entry<typeof remoteFields, 'name'>,
  replace: boolean,
  { api, readFile }: Context,
) {
  const token = readFile(required(token_file, 'token_file'))
  const ca = ca_file === undefined ? null : readFile(ca_file)
  const body = { name, urls: required(urls, 'urls'), token, ca, replace }
  return { run: () => api.call('remote.add', { body }) }
}

const mirrorFields = {
  name: is.name('mirror'),
  volumes: is.set(is.text),
  remote: is.text,
  every: is.duration,
  limit: is.orNone(is.size),
  keep: is.retention,
  auto_yield: is.flag,
  remote_policy: is.writeOnly(is.text),
  decrypt: is.writeOnly(is.flag),
}

const recreate = 'delete the mirror on both sides first: shoal mirror delete NAME'

/**
 * How `shoal apply` reads, creates, changes and removes the section `[[mirror]]` of a cluster file.
 * A new one is a primary, and creates its secondary.
 */
export const mirrors = defineKind({
  section: 'mirror',
  fields: mirrorFields,
  id: ['name'],
  fixed: { volumes: recreate, remote: recreate },
  isRemovedFirst: true,
  read: async api =>
    (await api.call('mirror.list')).map(one => {
      const { name, limit, keep, auto_yield } = one
      const ends = { volumes: one.volumes.toSorted(), remote: one.remote ?? undefined }
      return { name, ...ends, every: one.every_ms, limit, keep, auto_yield }
    }),
  references: ({ volumes = [], remote }) => [
    ['remote', remote],
    ...volumes.map((name): [string, string] => ['volume', name]),
  ],
  hasHiddenChange: async ({ name, remote_policy }, _, { api }) => {
    if (remote_policy === undefined) return false
    const own = await api.call('mirror.show', { params: { name } })
    if (hasRemotePolicy(own, remote_policy)) return false
    const message = `remote_policy cannot change from ${own.remote_policy} to ${remote_policy}`
    throw new ShoalError('refused', message, { next: `correct the file; or ${recreate}` })
  },
  create: (wanted, { api }) => {
    const { name, limit = null, remote_policy: policy = null, decrypt, keep, auto_yield } = wanted
    const body = {
      name,
      limit,
      policy,
      decrypt,
      volumes: required(wanted.volumes, 'volumes'),
      remote: required(wanted.remote, 'remote'),
      every_ms: required(wanted.every, 'every'),
    }
    return {
      run: async () => {
        await api.call('mirror.create', { body })
        if (keep || auto_yield)
          await api.call('mirror.set', { params: { name }, body: settingsOf({ keep, auto_yield }) })
      },
    }
  },
  change: ({ name, keep }, changes, { api }) => ({
    risk:
      changes.keep && keepsLess(keep!, changes.keep)
        ? `keep fewer recovery points of mirror ${name}`
        : undefined,
    run: () => api.call('mirror.set', { params: { name }, body: settingsOf(changes) }),
  }),
  remove: ({ name }, { api }) => ({
    risk: `end mirror ${name}, and delete any incomplete copies on this side`,
    run: () => api.call('mirror.delete', { params: { name }, query: { keep_owed: true } }),
  }),
})

function settingsOf({ every, limit, keep, auto_yield }: Values<typeof mirrorFields>) {
  return { every_ms: every, limit: limit === null ? 0 : limit, keep, auto_yield }
}
