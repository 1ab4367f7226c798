import { createHash } from 'node:crypto'
import { existsSync } from 'node:fs'
import { Args, Flags } from '@oclif/core'
import type { ApiClient } from '../../api/client.ts'
import type { Body, Reply } from '../../api/contract.ts'
import { ShoalCommand } from '../../cli/base-command.ts'
import { refuseOtherContent } from '../../cli/output-file.ts'
import { createOnce, ifAbsentFlag, named } from '../../cli/repeatable.ts'
import {
  isOutputCaptured,
  isOutputEmptied,
  saveSecret,
  secretMissingError,
} from '../../cli/secret-output.ts'
import { readFlagFile } from '../../cli/server-address.ts'
import { defaults } from '../../common/defaults.ts'
import { parseDuration } from '../../common/duration.ts'
import { ShoalError } from '../../common/errors.ts'
import { roles } from '../../common/roles.ts'
import { parseSize } from '../../common/units.ts'

/** The end of a token is computed up to this long before the cluster records its creation. */
const commitDelayMs = 60_000

export default class TokenCreate extends ShoalCommand {
  static override summary = 'Create a token for the remote API'
  static override description =
    'The token is printed once, or saved with --secret-file, and is valid on every peer. The cluster stores only its hash. A ' +
    'client passes it in SHOAL_TOKEN or with --token-file. A token that is created with a token ' +
    'expires no later than that one, and is revoked with it. Create the tokens of drivers on a peer, ' +
    'or with --lasting after a sign-in.\n\n' +
    'A viewer can read the state of the cluster. An operator can also manage volumes, devices ' +
    'and exports, drain disks and peers, and throttle tasks. An admin can also purge volumes, ' +
    'change policies and create tokens. No token can add disks or peers, or destroy a locked ' +
    'snapshot, unless api.remote_provisioning is set. An admin token is then as powerful as ' +
    'root on the peers.\n\n' +
    'With --project or --prefix, the token can use only the volumes of that project, or those ' +
    'whose names begin with that text, and their snapshots. Give each volume driver such a token.\n\n' +
    'The role mirror is for another cluster. It permits only to create mirrors here, and to add ' +
    'recovery points to them. With --prefix, their volumes get that prefix.'
  static override examples = [
    '<%= config.bin %> token create alice --role operator',
    '<%= config.bin %> token create prometheus --role viewer --ttl 365d --if-absent --secret-file prometheus.token',
    '<%= config.bin %> token create k8s --role operator --project k8s --ttl 3650d',
  ]
  static override args = {
    name: Args.string({
      required: true,
      description: 'token name, which appears in the event log',
    }),
  }
  static override flags = {
    ...ifAbsentFlag,
    role: Flags.option({ description: 'what the token permits', options: roles, required: true })(),
    prefix: Flags.string({
      description: 'limit the token to the volumes whose names begin with this text',
      helpValue: 'TEXT',
    }),
    project: Flags.string({
      description: 'limit the token to the volumes of this project',
      helpValue: 'NAME',
      exclusive: ['prefix'],
    }),
    quota: Flags.string({
      description:
        'limit the sum of the sizes of those volumes; for a mirror, also the space of its points',
      helpValue: 'SIZE',
      dependsOn: ['prefix'],
    }),
    lasting: Flags.boolean({
      description: 'let the token outlast your sign-in; not for the role admin',
    }),
    'secret-file': Flags.string({
      description:
        'save the token in this new or empty file instead of printing it; --if-absent checks that the file has it',
      helpValue: 'PATH',
    }),
    ttl: Flags.string({
      description: 'lifetime of the token',
      default: defaults.apiToken.lifetime,
      helpValue: 'DURATION',
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(TokenCreate)
    const ttl_ms = parseLifetime(flags.ttl)
    const quota = flags.quota === undefined ? null : parseSize(flags.quota)
    const { role, project, lasting, prefix = null } = flags
    const body: Body<'token.create'> = {
      name: args.name,
      role,
      ttl_ms,
      prefix,
      quota,
      ...(project && { project }),
      ...(lasting && { lasting }),
    }
    const api = this.client(flags)
    const file = flags['secret-file']
    const created = await createOnce(flags, {
      what: `token ${args.name}`,
      find: async () => {
        const found = await named(api.call('token.list'), args.name)
        return found?.state === 'active' ? found : undefined
      },
      request: body,
      rules: own => ({
        prefix: project !== undefined || prefix === own.prefix,
        // A renewal lengthens the life of a token, and its parent may shorten it.
        ttl_ms:
          own.parent !== null ||
          Date.parse(own.expires_at) - Date.parse(own.created_at) >= ttl_ms - commitDelayMs,
        lasting: !lasting || own.parent === null,
      }),
      create: async () => {
        if (file !== undefined) await refuseOtherSecret(api, args.name, file)
        return api.call('token.create', { body })
      },
    })
    if (!created.changed) {
      requireSecret(created, file, flags.json)
      return this.print(flags.json, created, () => '')
    }
    const { token, ...shown } = created
    if (file !== undefined) {
      // A token whose secret is lost would block a repetition.
      await saveSecret(file, token).catch(async thrown => {
        await api.call('token.revoke', { params: args })
        throw thrown
      })
    }
    this.print(flags.json, file === undefined ? created : shown, () =>
      file === undefined ? token : '',
    )
    if (flags.json) return
    this.note(`this token is not shown again; it expires at ${created.expires_at}`)
    if (created.parent)
      this.note(`it ends when token ${created.parent} expires or is revoked; see --lasting`)
    this.note('next: give the client the token and the output of: shoal cluster ca')
  }
}

function parseLifetime(text: string): number {
  const { lifetimeMax } = defaults.apiToken
  const ttlMs = parseDuration(text)
  if (ttlMs >= 1_000 && ttlMs <= parseDuration(lifetimeMax)) return ttlMs
  throw new ShoalError('usage', `invalid token lifetime ${text}`, {
    next: `choose a duration from 1s to ${lifetimeMax}`,
  })
}

/**
 * Checks that the caller of a repeated creation is not left without the token. A program that reads JSON sees
 * that nothing has changed.
 * @throws ShoalError `exists`.
 */
function requireSecret(
  { name, fingerprint }: Reply<'token.list'>[number],
  file: string | undefined,
  isJson: boolean,
): void {
  const renewal = `for a new secret, first run: shoal token revoke ${name}`
  if (file === undefined) {
    if (isJson ? isOutputEmptied() : isOutputCaptured())
      throw secretMissingError(`token ${name}`, `keep it in a file with --secret-file; ${renewal}`)
    return
  }
  const saved = existsSync(file) ? readFlagFile('--secret-file', file) : ''
  if (hasFingerprint(saved, fingerprint)) return
  throw new ShoalError('exists', `token ${name} already exists, and ${file} does not hold it`, {
    next: `name the file that holds it; or, ${renewal}`,
  })
}

/** Checks that `file` is empty, or holds the token `name`, which may have expired. */
function refuseOtherSecret(api: ApiClient, name: string, file: string): Promise<void> {
  const matches = async (saved: string) => {
    const known = await named(api.call('token.list'), name)
    return known !== undefined && hasFingerprint(saved, known.fingerprint)
  }
  return refuseOtherContent(file, { title: `the token ${name}`, kind: 'key', matches })
}

function hasFingerprint(secret: string, fingerprint: string): boolean {
  return createHash('sha256').update(secret).digest('hex').startsWith(fingerprint)
}
