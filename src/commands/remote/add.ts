import { Args, Flags } from '@oclif/core'
import type { Body } from '../../api/contract.ts'
import { ShoalCommand } from '../../cli/base-command.ts'
import { createOnce, hiddenRules, ifAbsentFlag, named } from '../../cli/repeatable.ts'
import { readFlagFile, serverUrl } from '../../cli/server-address.ts'
import { ShoalError } from '../../common/errors.ts'
import { notKept } from '../../common/if-absent.ts'

export default class RemoteAdd extends ShoalCommand {
  static override summary = 'Add another cluster to which mirrors can send'
  static override description =
    'The token comes from "shoal token create NAME --role mirror" at the other cluster, and ' +
    'the certificate from "shoal cluster ca". Both are checked now. The token is stored in ' +
    'encrypted form, and is never shown. Give the addresses of several peers, so that a ' +
    'mirror survives the loss of one.\n\n' +
    'With only --replace and --remote-ca-file, the remote keeps its addresses and its token. Use ' +
    'that before and after the other cluster finishes a rotation of its authority.'
  static override examples = [
    '<%= config.bin %> remote add site-b --url https://b1:8440 --url https://b2:8440 --remote-token-file b.token --remote-ca-file b.pem',
  ]
  static override args = {
    name: Args.string({ required: true, description: 'name of the remote' }),
  }
  static override flags = {
    ...ifAbsentFlag,
    url: Flags.string({
      multiple: true,
      multipleNonGreedy: true,
      description: 'remote API of one of its peers; may be repeated',
      helpValue: 'https://HOST:PORT',
    }),
    'remote-token-file': Flags.string({
      description: 'file with a token of the other cluster',
      helpValue: 'PATH',
    }),
    'remote-ca-file': Flags.string({
      description: 'CA certificate of the other cluster (default: the public authorities)',
      helpValue: 'PATH',
    }),
    replace: Flags.boolean({
      description: 'replace the remote of this name',
      default: false,
      exclusive: ['if-absent'],
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(RemoteAdd)
    const caFile = flags['remote-ca-file']
    const tokenFile = flags['remote-token-file']
    if (flags.replace && caFile !== undefined && (flags.url ?? tokenFile) === undefined) {
      const input = { params: args, body: { ca: readFlagFile('--remote-ca-file', caFile) } }
      const remote = await this.client(flags).call('remote.set', input)
      const text = `changed the certificates of remote ${remote.name}`
      return this.print(flags.json, { ...remote, changed: true }, () => text)
    }
    if (flags.url === undefined || tokenFile === undefined)
      throw new ShoalError('usage', 'a remote needs --url and --remote-token-file', {
        next: 'add --help for usage',
      })
    const body: Body<'remote.add'> = {
      name: args.name,
      urls: flags.url.map(serverUrl),
      token: readFlagFile('--remote-token-file', tokenFile),
      ca: caFile === undefined ? null : readFlagFile('--remote-ca-file', caFile),
      replace: flags.replace,
    }
    const api = this.client(flags)
    const hidden = hiddenRules(() =>
      api.call('remote.compare', { params: args, body: { token: body.token, ca: body.ca } }),
    )
    const added = await createOnce(flags, {
      what: `remote ${args.name}`,
      find: () => named(api.call('remote.list'), args.name),
      request: body,
      rules: () => ({ token: hidden('token'), ca: hidden('ca'), replace: notKept }),
      create: () => api.call('remote.add', { body }),
    })
    this.print(flags.json, added, () => `${added.changed ? 'added' : 'found'} remote ${added.name}`)
  }
}
