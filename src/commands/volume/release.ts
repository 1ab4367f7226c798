import { Args, Flags } from '@oclif/core'
import { ifIdFlag, ShoalCommand } from '../../cli/base-command.ts'

export default class VolumeRelease extends ShoalCommand {
  static override summary = "End a peer's use of a volume, whether or not it is reachable"
  static override description =
    'The peer detaches the volume and deletes its exports. If it cannot be reached, it is fenced ' +
    'instead, and its clients get I/O errors. The command succeeds if the peer does not use the ' +
    'volume or no longer exists, so it can be repeated. It is refused while the volume is in use ' +
    'on a peer that responds, unless --force is given.'
  static override examples = [
    '<%= config.bin %> volume release vm0',
    '<%= config.bin %> volume release vm0 --peer p2 --force',
  ]
  static override args = {
    name: Args.string({ required: true, description: 'volume name, or VOLUME@SNAPSHOT' }),
  }
  static override flags = {
    ...ifIdFlag,
    peer: Flags.string({ description: 'peer to release (default: this one)', helpValue: 'NAME' }),
    force: Flags.boolean({ description: 'fence the peer if the volume is in use there' }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(VolumeRelease)
    // Here, --peer names the target instead of the peer that runs the command.
    const { peer = null, ...server } = flags
    const result = await this.client(server).call('volume.release', {
      params: { name: args.name },
      body: { peer, force: flags.force === true },
      ifId: flags['if-id'],
    })
    const who = peer ?? 'this peer'
    const messages = {
      absent: `${who} does not use ${args.name}`,
      detached: `${who} has detached ${args.name}`,
      fenced: `${who} was fenced, and can no longer write to ${args.name}`,
    }
    this.print(flags.json, result, () => messages[result.outcome])
  }
}
