import { existsSync } from 'node:fs'
import { Args, Flags } from '@oclif/core'
import type { ApiClient } from '../../../api/client.ts'
import type { Body, Reply } from '../../../api/contract.ts'
import {
  backupKeyAdvice,
  backupKeyFlags,
  type KeyFlags,
  withBackupKey,
} from '../../../cli/backup-key.ts'
import { confirmFlags, ShoalCommand } from '../../../cli/base-command.ts'
import { bucketBody, bucketFlags } from '../../../cli/bucket-flags.ts'
import { formatTargetMode } from '../../../cli/format/sites.ts'
import { createOnce, hiddenRules, ifAbsentFlag, named } from '../../../cli/repeatable.ts'
import { readFlagFile } from '../../../cli/server-address.ts'
import { parsePositiveDuration } from '../../../common/duration.ts'
import { ShoalError } from '../../../common/errors.ts'
import { notKept, type Rules } from '../../../common/if-absent.ts'

type Request = Body<'backup_target.add'>
type Target = Reply<'backup_target.add'>

export default class BackupTargetAdd extends ShoalCommand {
  static override summary = 'Add a bucket or a directory that stores backups'
  static override description =
    'The access and the key are checked now. A place that already has backups keeps them, so ' +
    'this is also the first step of a restore in a new cluster. A directory must be mounted at ' +
    'the same path on every voter. The backups in a new target are downloaded and verified every ' +
    '30 days, which "shoal backup verify --every" changes.\n\n' +
    'A target needs a key: --new-key-file creates one, and --key-file names that of existing ' +
    'backups. Only --no-encrypt does without.\n\n' +
    'The credentials for S3 come from --credentials-file, or else from AWS_ACCESS_KEY_ID and ' +
    'AWS_SECRET_ACCESS_KEY. They and the key are stored in encrypted form, and are never shown. ' +
    'Keep copies outside the cluster: nothing can be restored without the key.\n\n' +
    'With --replace, the cluster forgets the key that the target had. That needs a confirmation, ' +
    'unless you give the same address and --key-file.\n\n' +
    'With --replace and no URL, the command only gives a key to a target that has none, or ' +
    'declines that. With a key, the target continues in the folder "encrypted" of its place. The ' +
    'earlier backups stay unencrypted, and remain available as the target NAME-unencrypted.\n\n' +
    'With --immutable-for, nothing can delete or change a backup for that time after each backup ' +
    'that still keeps it, not even the owner of the bucket. The bucket needs object lock, which ' +
    'this command tests. With --replace, the time stays unless you name another.'
  static override examples = [
    '<%= config.bin %> backup target add offsite s3://backups/site-a --region eu-central-1 --new-key-file backup.key',
    '<%= config.bin %> backup target add vault s3://locked/site-a --key-file backup.key --immutable-for 14d',
    '<%= config.bin %> backup target add past s3://locked/site-a --key-file backup.key --as-of 2030-01-31T14:00:00Z',
    '<%= config.bin %> backup target add nas file:///mnt/nas/shoal --no-encrypt',
    '<%= config.bin %> backup target add nas --replace --new-key-file nas.key',
  ]
  static override args = {
    name: Args.string({ required: true, description: 'name of the target' }),
    url: Args.string({ description: 's3://BUCKET/PREFIX or file:///DIRECTORY' }),
  }
  static override flags = {
    ...ifAbsentFlag,
    ...bucketFlags,
    ...backupKeyFlags,
    ...confirmFlags,
    'immutable-for': Flags.string({
      description: 'protect the backups with object lock for this time, or "none"',
      helpValue: 'DURATION',
    }),
    'as-of': Flags.string({
      description: 'show a versioned bucket read-only, as it was at this time',
      helpValue: 'TIME',
      exclusive: ['immutable-for'],
    }),
    replace: Flags.boolean({
      description: 'replace the target of this name',
      default: false,
      exclusive: ['if-absent'],
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(BackupTargetAdd)
    const { name, url } = args
    if (url === undefined) {
      checkOnlyKey(flags)
      return this.#setKey(this.client(flags), name, flags)
    }
    const newKeyFile = flags['new-key-file']
    const lock = flags['immutable-for']
    const body: Request = {
      name,
      key: null,
      url,
      ...bucketBody(url, flags),
      replace: flags.replace,
      ...(lock !== undefined && { lock_ms: lock === 'none' ? null : parsePositiveDuration(lock) }),
      ...(flags['as-of'] !== undefined && { as_of: flags['as-of'] }),
    }
    const api = this.client(flags)
    const find = () => named(api.call('backup_target.list'), name)
    const place = placeOf(body)
    const old = flags.replace ? await find() : undefined
    // In the same place, the daemon accepts only the key that the backups have.
    const hasMoved = old?.url !== place.url || (old.endpoint ?? undefined) !== place.endpoint
    const mayLoseKey = flags['key-file'] ? hasMoved : newKeyFile || flags['no-encrypt']
    const forget_key = Boolean(old?.encrypted && mayLoseKey)
    if (old && forget_key) {
      const action = `replace the key of backup target ${name}, without which the backups in ${old.url} cannot be restored`
      await this.confirmDestructive(action, name, flags)
    }
    const added = await createOnce(flags, {
      what: `backup target ${name}`,
      find,
      request: body,
      rules: own => rulesOf(api, body, own, flags),
      create: () =>
        withBackupKey(flags, { name, url }, key =>
          api.call('backup_target.add', {
            body: { ...body, ...key, ...(forget_key && { forget_key }) },
          }),
        ),
    })
    if (added.lock_ms && !added.encrypted)
      this.note('warning: without a key, an intruder who can write to the bucket can forge backups')
    const kind = [added.encrypted ? 'encrypted' : 'not encrypted', formatTargetMode(added)]
      .filter(Boolean)
      .join(', ')
    const verb = added.changed ? 'added' : 'found'
    this.print(flags.json, added, () => `${verb} backup target ${added.name} (${kind})`)
    if (newKeyFile && added.changed) this.note(backupKeyAdvice(newKeyFile))
  }

  async #setKey(api: ApiClient, name: string, flags: KeyFlags & { json: boolean }): Promise<void> {
    const old = await named(api.call('backup_target.list'), name)
    const target = await withBackupKey(flags, { name, url: old?.url }, body =>
      api.call('backup_target.set', { params: { name }, body }),
    )
    const { url, earlier } = target
    this.print(flags.json, { ...target, changed: true }, () =>
      earlier === null
        ? `backup target ${name} stays unencrypted`
        : `backup target ${name} is encrypted, and continues in ${url}`,
    )
    if (earlier !== null)
      this.note(`its earlier backups are not encrypted: shoal backup list ${earlier}`)
    if (flags['new-key-file']) this.note(backupKeyAdvice(flags['new-key-file']))
  }
}

/** Returns the place of a request as the cluster shows it. */
function placeOf({ url, endpoint }: Request) {
  return { url: url.replace(/\/+$/, ''), endpoint: endpoint?.replace(/\/+$/, '') }
}

/** Returns how `--if-absent` compares a request with the target `own`. */
function rulesOf(
  api: ApiClient,
  body: Request,
  own: Target,
  flags: KeyFlags,
): Rules<Request, Target> {
  const { name, replace: _, lock_ms = null, as_of, ...access } = body
  const { 'key-file': keyFile, 'new-key-file': newKeyFile } = flags
  // The file of a new key may have been moved to a safe place.
  const path = keyFile ?? (newKeyFile && existsSync(newKeyFile) ? newKeyFile : undefined)
  const hidden = hiddenRules(() => {
    const key =
      path === undefined ? null : readFlagFile(keyFile ? '--key-file' : '--new-key-file', path)
    return api.call('backup_target.compare', { params: { name }, body: { ...access, key } })
  })
  const { url, endpoint = own.endpoint } = placeOf(body)
  return {
    url: url === own.url,
    endpoint: endpoint === own.endpoint,
    region: (body.region ?? own.region) === own.region,
    lock_ms: lock_ms === own.lock_ms,
    as_of: as_of === undefined ? !own.as_of : Date.parse(as_of) === Date.parse(own.as_of ?? ''),
    encrypt: ((keyFile ?? newKeyFile) !== undefined) === own.encrypted,
    key: hidden('key'),
    ca: hidden('ca'),
    access_key_id: hidden('access_key_id'),
    secret_access_key: hidden('secret_access_key'),
    peer_credentials: hidden('access_key_id'),
    proxy: hidden('proxy'),
    virtual_hosted: hidden('virtual_hosted'),
    replace: notKept,
    forget_key: notKept,
  }
}

/** @throws ShoalError `usage` unless the flags ask for nothing but the key of an existing target. */
function checkOnlyKey(flags: Record<string, unknown>): void {
  const others = [...Object.keys(bucketFlags), 'immutable-for', 'as-of']
  if (flags.replace && others.every(flag => !flags[flag])) return
  throw new ShoalError('usage', 'the URL of the target is missing', {
    next: 'name s3://BUCKET/PREFIX or file:///DIRECTORY after the name',
  })
}
