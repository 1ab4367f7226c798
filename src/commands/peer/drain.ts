import { Args } from '@oclif/core'
import { ChangeCommand, changeFlags } from '../../cli/change-command.ts'
import {
  confirmExportsTo,
  describeMove,
  exportsToFlags,
  formatAddresses,
  type Move,
} from '../../cli/export-moves.ts'
import { describeLostStandbys, describeServiceMoves } from '../../common/service-moves.ts'

export default class PeerDrain extends ChangeCommand {
  static override summary = 'Move all data off the disks of a peer'
  static override description =
    'Works like shoal disk drain for every disk of the peer, including disks added later. ' +
    'Volumes attached on the peer stay attached; detach them before removing the peer, or move ' +
    'its exports with --exports-to.\n\n' +
    'A service that runs on the peer is stopped at once, and starts on another of its peers. The ' +
    'command asks before that. Unlike shoal peer replace, it adds no new peer to a service.'
  static override examples = [
    '<%= config.bin %> peer drain p3 --dry-run',
    '<%= config.bin %> peer drain p3',
  ]
  static override args = { peer: Args.string({ required: true, description: 'peer name' }) }
  static override flags = { ...changeFlags, ...exportsToFlags }

  #restarts: string[] = []

  protected override async otherRisks(): Promise<string[]> {
    return this.#restarts
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(PeerDrain)
    let moved: Move | undefined
    this.reportChange()
    const change = { type: 'peer_state' as const, peer: args.peer, state: 'draining' as const }
    const services = await this.client(flags).call('service.list')
    const { effects, needsConfirmation } = describeServiceMoves(services, args.peer)
    if (needsConfirmation) this.#restarts = effects
    if (flags['dry-run']) for (const effect of effects) this.note(`this would ${effect}`)
    for (const lack of describeLostStandbys(services, args.peer)) this.note(`warning: ${lack}`)
    const to = flags['exports-to']
    const move =
      to &&
      (await confirmExportsTo(
        args.peer,
        { name: to, api: this.client({ ...flags, peer: to }) },
        flags['dry-run'],
        (action, name) => this.confirmDestructive(action, name, flags),
      ))
    await this.change(
      change,
      flags,
      `peer ${args.peer} is draining`,
      async () => {
        moved = move ? await move.run() : undefined
        return { export_move: moved, service_effects: effects }
      },
      move || undefined,
    )
    if (!moved) return
    this.note(describeMove(moved, flags['dry-run']))
    if (!flags.json) this.print(false, moved, () => formatAddresses(moved!))
  }
}
