import { Flags } from '@oclif/core'
import type { Reply } from '../../api/contract.ts'
import { ShoalCommand } from '../../cli/base-command.ts'

export default class ClusterRotateAuthority extends ShoalCommand {
  static override summary = "Replace the key of the cluster's authority, and its CA certificate"
  static override description =
    'The authority admits peers, signs the certificates of the API and of NBD exports, and protects ' +
    'the credentials of remotes and backup targets. Every peer that has been a voter knows its key.\n\n' +
    'The first step announces a new authority, and shoal cluster ca then prints both certificates. ' +
    'Give them to all clients, NBD hosts and clusters that mirror to this one, and then run --finish. ' +
    'It replaces all certificates and revokes the join tokens. Afterwards, distribute the output of ' +
    'shoal cluster ca again, so that the clients stop trusting the old key.\n\n' +
    'I/O continues, API tokens stay valid, and a peer that is down catches up when it returns.'
  static override examples = [
    '<%= config.bin %> cluster rotate-authority',
    '<%= config.bin %> cluster rotate-authority --finish',
  ]
  static override flags = {
    finish: Flags.boolean({
      description: 'switch to the announced authority',
      exclusive: ['cancel'],
    }),
    cancel: Flags.boolean({ description: 'discard the announced authority' }),
  }

  async run(): Promise<void> {
    const { flags } = await this.parse(ClusterRotateAuthority)
    const api = this.client(flags)
    if (flags.cancel) {
      const kept = await api.call('authority.cancel')
      return this.print(flags.json, kept, () => 'the cluster keeps its authority')
    }
    if (flags.finish) {
      const rotated = await api.call('authority.finish')
      this.print(flags.json, rotated, () => 'the cluster has a new authority')
      this.note('next: remove the old certificate from all clients: shoal cluster ca --update FILE')
      if (rotated.exposed_to.length > 0)
        this.note(
          `warning: removed peers may know the new key too: ${rotated.exposed_to.join(', ')}`,
        )
      return
    }
    const begun = await api.call('authority.begin')
    this.print(flags.json, begun, () => describe(begun))
    this.note(
      begun.rotation?.can_finish
        ? 'next: give all clients both certificates: shoal cluster ca --update FILE; then: shoal cluster rotate-authority --finish'
        : 'next: start the voters, and repeat this command; if the key is lost: shoal cluster rotate-authority --cancel',
    )
  }
}

function describe({ rotation }: Reply<'authority.begin'>): string {
  if (rotation === null) return 'another command has ended the rotation meanwhile'
  const { begun_at, missing_on } = rotation
  const missing = missing_on.length > 0 ? `; its key has not reached ${missing_on.join(', ')}` : ''
  return `a new authority is announced since ${begun_at}${missing}`
}
