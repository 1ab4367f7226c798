import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { readFlagFile } from '../../cli/server-address.ts'

export default class RemoteSet extends ShoalCommand {
  /** `shoal remote add --replace` has replaced it. It stays for existing scripts. */
  static override hidden = true
  static override summary = 'Change the certificates with which a remote is verified'
  static override description =
    'Use it before and after the other cluster finishes a rotation of its authority. The remote keeps ' +
    'its token, and must answer with a certificate that the new file accepts. To change the addresses ' +
    'or the token, use shoal remote add with --replace.'
  static override examples = ['<%= config.bin %> remote set site-b --remote-ca-file b.pem']
  static override args = {
    name: Args.string({ required: true, description: 'name of the remote' }),
  }
  static override flags = {
    'remote-ca-file': Flags.string({
      required: true,
      description: 'output of "shoal cluster ca" at the other cluster',
      helpValue: 'PATH',
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(RemoteSet)
    const body = { ca: readFlagFile('--remote-ca-file', flags['remote-ca-file']) }
    const remote = await this.client(flags).call('remote.set', {
      params: { name: args.name },
      body,
    })
    this.print(flags.json, remote, () => `changed the certificates of remote ${remote.name}`)
  }
}
