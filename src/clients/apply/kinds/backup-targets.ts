// The sections `[[backup_target]]` and `[[backup_verification]]` of a cluster file.
import { ShoalError } from '../../../common/errors.ts'
import { bucketKeys, bucketRequest, bucketSecrets } from '../bucket-keys.ts'
import * as is from '../fields.ts'
import { type Context, defineKind, type Entry, required } from '../kind.ts'

const fields = {
  name: is.name('target'),
  ...bucketKeys,
  encrypt: is.flag,
  immutable_for: is.orNone(is.duration),
  key_file: is.writeOnly(is.text),
}

/**
 * How `shoal apply` reads, creates, changes and removes the section `[[backup_target]]` of a
 * cluster file. It omits the targets that show the past of a bucket, which serve one restore.
 */
export const backupTargets = defineKind({
  section: 'backup_target',
  fields,
  id: ['name'],
  secrets: [...bucketSecrets, 'key_file'],
  read: async api =>
    (await api.call('backup_target.list'))
      .filter(one => !one.as_of)
      .map(one => ({
        name: one.name,
        url: one.url,
        endpoint: one.endpoint ?? undefined,
        region: one.region ?? undefined,
        encrypt: one.encrypted,
        immutable_for: one.lock_ms ?? null,
      })),
  adjust: ({ encrypt, key_file }) => ({ encrypt: key_file === undefined ? encrypt : true }),
  hasHiddenChange: async ({ name, peer_credentials, virtual_hosted }, { url }, { api }) => {
    if ((peer_credentials ?? virtual_hosted) === undefined || !url!.startsWith('s3:')) return false
    // They are stored among the secrets, which only an administrator may compare.
    if ((await api.call('token.whoami')).role !== 'admin') return false
    const none = { endpoint: null, region: null, ca: null, key: null }
    const keyless = { access_key_id: null, secret_access_key: null, peer_credentials: true }
    const body = { url: url!, ...none, ...keyless, virtual_hosted }
    const { differs } = await api.call('backup_target.compare', { params: { name }, body })
    const hasOwnCredentials = differs.includes('access_key_id')
    if (peer_credentials === hasOwnCredentials) return true
    return virtual_hosted !== undefined && differs.includes('virtual_hosted')
  },
  create: (wanted, context) => {
    if (wanted.encrypt === undefined && wanted.key_file === undefined) {
      throw new ShoalError('usage', 'the backup target needs a key', {
        next: 'create one with "age-keygen -o FILE" and name it in key_file, or decline with encrypt = false',
      })
    }
    const encrypt = wanted.key_file !== undefined
    const body = { ...requestOf(wanted, context), encrypt, replace: false }
    return { run: () => context.api.call('backup_target.add', { body }) }
  },
  change: (current, changes, context) => {
    const request = requestOf({ ...current, ...changes }, context)
    const declined = changes.encrypt === false && { encrypt: false }
    const body = { ...request, ...declined, replace: true, forget_key: true }
    return {
      risk: `replace backup target ${current.name}, with its credentials and its key`,
      run: () => context.api.call('backup_target.add', { body }),
    }
  },
  remove: ({ name, encrypt }, { api }) => ({
    risk: encrypt ? `forget the key of backup target ${name}` : undefined,
    run: () => api.call('backup_target.remove', { params: { name } }),
  }),
})

function requestOf(target: Entry<typeof fields, 'name'>, context: Context) {
  const keyFile = target.encrypt ? required(target.key_file, 'key_file') : target.key_file
  return {
    name: target.name,
    ...bucketRequest(target, context),
    key: keyFile === undefined ? null : context.readFile(keyFile),
    lock_ms: target.immutable_for,
  }
}

const verificationFields = { target: is.text, every: is.duration, limit: is.size, restore: is.flag }

/**
 * How `shoal apply` handles the section `[[backup_verification]]` of a cluster file, which has a
 * backup target verified periodically. It omits the default verification, so that no file has to list that.
 */
export const verifications = defineKind({
  section: 'backup_verification',
  fields: verificationFields,
  id: ['target'],
  isRemovedFirst: true,
  read: async api =>
    (await api.call('backup.status')).verifications
      .filter(one => !one.is_default)
      .map(one => ({
        target: one.target,
        every: one.every_ms,
        limit: one.limit,
        restore: one.restores,
      })),
  references: ({ target }) => [['backup_target', target]],
  create: (wanted, context) =>
    verify({ ...wanted, every: required(wanted.every, 'every') }, context),
  change: (current, changes, context) => verify({ ...current, ...changes }, context),
  remove: ({ target }, context) => verify({ target }, context),
})

/**
 * Returns the step that sets the periodic verification of a target, or ends it if there is no
 * interval.
 */
function verify(wanted: Entry<typeof verificationFields, 'target'>, { api }: Context) {
  const { target: name, every: every_ms = null, limit = null, restore: restores = false } = wanted
  const body = { every_ms, limit, restores }
  return { run: () => api.call('backup_target.verify', { params: { name }, body }) }
}
