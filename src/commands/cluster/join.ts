import { Args, Flags } from '@oclif/core'
import {
  addFirstDisks,
  checkFirstDisks,
  firstDiskFlags,
  stepAfterDisk,
} from '../../cli/add-disks.ts'
import { ShoalCommand } from '../../cli/base-command.ts'
import { readSecret } from '../../cli/secret.ts'
import { ShoalError } from '../../common/errors.ts'

export default class ClusterJoin extends ShoalCommand {
  static override summary = 'Join a cluster with a token'
  static override description =
    'The token is read from the terminal or from standard input. Avoid passing it as an ' +
    'argument: other users of the machine could read it and join in your place.\n\n' +
    'Voters are selected automatically. A cluster has one voter with 1 or 2 peers, three ' +
    'with 3 or 4, and five with 5 or more. A witness votes but stores no data; adding one ' +
    'lets a cluster of two peers survive the loss of either. A client only attaches and exports ' +
    'volumes: it stores no data and never votes, but is trusted like any other peer.'
  static override examples = [
    '<%= config.bin %> cluster join --disk /dev/nvme1n1 --disk /dev/nvme2n1',
    'ssh p1 shoal cluster token | <%= config.bin %> cluster join --witness',
    'ssh p1 shoal cluster token | <%= config.bin %> cluster join --client',
  ]
  static override flags = {
    ...firstDiskFlags,
    witness: Flags.boolean({
      description: 'join as a witness, which votes but stores no data',
      exclusive: ['disk'],
    }),
    client: Flags.boolean({
      description: 'join as a client, which uses volumes but stores no data and never votes',
      exclusive: ['disk', 'witness'],
    }),
  }
  static override args = {
    token: Args.string({
      description:
        'token printed by `shoal cluster token` (default: -, which reads standard input)',
      ignoreStdin: true,
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ClusterJoin)
    const { witness, client } = flags
    const api = this.client(flags)
    const wanted = await checkFirstDisks(api, flags)
    const token = await readToken(args.token)
    const joined = await api.call('cluster.join', { body: { token, witness, client } })
    if (!flags.json) this.log(`${joined.peer} joined cluster ${joined.cluster_id}`)
    if (joined.warning) this.note(`warning: ${joined.warning}`)
    const disks = await addFirstDisks(api, wanted, text => this.note(text))
    this.print(flags.json, { ...joined, disks }, () => '')
    this.note((await api.call('cluster.show')).safety)
    if (disks.length > 0) this.note(`next: ${await stepAfterDisk(api)}`)
    else if (client) this.note('next: attach a volume: shoal attach VOLUME')
    else if (!witness) this.note('next: add a disk: shoal disk add DEV')
  }
}

async function readToken(argument = '-'): Promise<string> {
  const token = argument === '-' ? await readSecret('token: ') : argument
  if (token !== '') return token
  throw new ShoalError('usage', 'no token was given', {
    next: 'create one on a member of the cluster: shoal cluster token',
  })
}
