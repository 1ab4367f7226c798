import { Args, Flags } from '@oclif/core'
import type { Body } from '../../api/contract.ts'
import { ShoalCommand } from '../../cli/base-command.ts'
import { createOnce, ifAbsentFlag, named } from '../../cli/repeatable.ts'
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
    'The token is printed once and is valid on every peer. The cluster stores only its hash. A ' +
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
    '<%= config.bin %> token create prometheus --role viewer --ttl 365d > prometheus.token',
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
    ttl: Flags.string({
      description: 'lifetime of the token',
      default: defaults.apiToken.lifetime,
      helpValue: 'DURATION',
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(TokenCreate)
    const { lifetimeMax } = defaults.apiToken
    const ttl_ms = parseDuration(flags.ttl)
    if (ttl_ms < 1_000 || ttl_ms > parseDuration(lifetimeMax)) {
      throw new ShoalError('usage', `invalid token lifetime ${flags.ttl}`, {
        next: `choose a duration from 1s to ${lifetimeMax}`,
      })
    }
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
      create: () => api.call('token.create', { body }),
    })
    this.print(flags.json, created, () => (created.changed ? created.token : ''))
    if (flags.json || !created.changed) return
    this.note(`this token is not shown again; it expires at ${created.expires_at}`)
    if (created.parent)
      this.note(`it ends when token ${created.parent} expires or is revoked; see --lasting`)
    this.note('next: give the client the token and the output of: shoal cluster ca')
  }
}
