import { Args, Flags } from '@oclif/core'
import type { Body } from '../../api/contract.ts'
import { stepAfterDisk } from '../../cli/add-disks.ts'
import { ShoalCommand } from '../../cli/base-command.ts'
import {
  addFirstDisks,
  checkFirstDisks,
  describeMembership,
  findMembership,
  membershipFlags,
  otherClusterError,
} from '../../cli/first-membership.ts'
import { formatGrants } from '../../cli/format/resources.ts'
import { readSecret } from '../../cli/secret.ts'
import { ShoalError } from '../../common/errors.ts'
import { refuseDifferent } from '../../common/if-absent.ts'

export default class ClusterJoin extends ShoalCommand {
  static override summary = 'Join a cluster with a token'
  static override description =
    'The token is read from the terminal or from standard input. Avoid passing it as an ' +
    'argument: other users of the machine could read it and join in your place.\n\n' +
    'Voters are selected automatically. A cluster has one voter with 1 or 2 peers, three ' +
    'with 3 or 4, and five with 5 or more. A witness votes but stores no data; adding one ' +
    'lets a cluster of two peers survive the loss of either. A client only attaches and exports ' +
    'volumes: it stores no data and never votes, but is trusted like any other peer, unless ' +
    'its token was created with --restricted.'
  static override examples = [
    '<%= config.bin %> cluster join --disk /dev/nvme1n1 --disk /dev/nvme2n1',
    'ssh p1 shoal cluster token | <%= config.bin %> cluster join --witness',
    'ssh p1 shoal cluster token | <%= config.bin %> cluster join --client',
  ]
  static override flags = {
    ...membershipFlags,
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
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ClusterJoin)
    const { witness, client } = flags
    const api = this.client(flags)
    const member = await findMembership(api, flags)
    const wanted = await checkFirstDisks(api, flags, member !== undefined)
    const token = await readToken(args.token, member !== undefined)
    if (member && token !== '' && clusterIdOf(token) !== member.id.replaceAll('-', ''))
      throw otherClusterError(member, 'the token is not one of that cluster')
    const body: Body<'cluster.join'> = { token, witness, client }
    if (member) {
      const own = await api.call('peer.show', { params: { name: member.peer } })
      await refuseDifferent(`peer ${own.name}`, body, own, {
        token: true,
        witness: !witness || own.is_witness === true,
        client: !client || own.is_client,
      })
    }
    const joined = member
      ? await describeMembership(api, member)
      : await api.call('cluster.join', { body })
    const cluster = member ?? (await api.call('cluster.show'))
    const verb = member ? 'is a member of' : 'joined'
    if (!flags.json) this.log(`${joined.peer} ${verb} cluster ${cluster.name}`)
    if (joined.warning) this.note(`warning: ${joined.warning}`)
    const { disks, forecast } = await addFirstDisks(api, wanted, text => this.note(text))
    const changed = !member || disks.length > 0
    this.print(flags.json, { ...joined, disks, forecast, changed }, () => '')
    if (member) return
    const { grants } = await api.call('peer.show', { params: { name: joined.peer } })
    this.note(
      grants
        ? `it is a restricted client; grants: ${formatGrants(grants)}`
        : (await api.call('cluster.show')).safety,
    )
    if (disks.length > 0) this.note(`next: ${await stepAfterDisk(api)}`)
    else if (client || grants) this.note('next: attach a volume: shoal attach VOLUME')
    else if (!witness) this.note('next: add a disk: shoal disk add DEV')
  }
}

/** Reads the cluster's ID from a join token (docs/internals/formats/wire.md). */
function clusterIdOf(token: string): string {
  return Buffer.from(token.trim().slice('shoal1-'.length), 'base64url').toString('hex', 3, 19)
}

/**
 * Returns the join token from the argument, standard input or a prompt. A member needs no token,
 * and is not prompted for one.
 */
async function readToken(argument: string | undefined, isMember: boolean): Promise<string> {
  if (isMember && argument === undefined && process.stdin.isTTY) return ''
  const token = argument === undefined || argument === '-' ? await readSecret('token: ') : argument
  if (token !== '' || isMember) return token
  throw new ShoalError('usage', 'no token was given', {
    next: 'create one on a member of the cluster: shoal cluster token',
  })
}
