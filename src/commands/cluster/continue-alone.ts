import { confirmFlags, ShoalCommand } from '../../cli/base-command.ts'

export default class ClusterContinueAlone extends ShoalCommand {
  static override summary = 'Continue on this peer without the other of two voters'
  static override description =
    'Use this command with "shoal cluster tie-breaker operator", or when shoal status ' +
    'advises it. It includes shoal cluster vouch. Both peers have every change, ' +
    'unless one was restored from a snapshot: never run it on that one. Nothing is lost, and the devices of this peer resume. The other peer may even be ' +
    'running: its I/O blocks, and it rejoins by itself when it reaches this one.\n\n' +
    'Warning: run it on only one of the two. A peer cannot know that the other has already ' +
    'continued alone, even if that one is down now. Both would then accept changes, and those of ' +
    'one would have to be discarded.'
  static override examples = ['<%= config.bin %> cluster continue-alone --confirm prod']
  static override flags = confirmFlags

  async run(): Promise<void> {
    const { flags } = await this.parse(ClusterContinueAlone)
    const api = this.client(flags)
    const { name, peer } = await api.call('cluster.show')
    const action = `continue on ${peer}, which is safe only if the other voter has not continued alone`
    await this.confirmDestructive(action, name, flags)
    const shown = await api.call('cluster.continue_alone')
    this.print(flags.json, shown, () => `${peer} continues as the only voter`)
  }
}
