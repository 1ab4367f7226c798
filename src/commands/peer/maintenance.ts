import { Args, Flags } from '@oclif/core'
import type { ApiClient } from '../../api/client.ts'
import { ShoalCommand } from '../../cli/base-command.ts'
import {
  confirmExportsTo,
  describeMove,
  exportsToFlags,
  formatAddresses,
} from '../../cli/export-moves.ts'
import { sleep } from '../../common/clock.ts'
import { defaults } from '../../common/defaults.ts'
import { parseDuration } from '../../common/duration.ts'
import { ShoalError } from '../../common/errors.ts'

const pollMs = 500

export default class PeerMaintenance extends ShoalCommand {
  static override summary = 'Start or end planned maintenance of a peer'
  static override description =
    "During maintenance, the peer's data is not rebuilt elsewhere and the peer is not " +
    'replaced as a voter. After starting maintenance, stop the daemon with SIGTERM. It shuts ' +
    'down cleanly, so other peers do not wait for it.\n\n' +
    'Maintenance is refused if stopping the peer would lose the quorum or block I/O. Other peers ' +
    'that are in maintenance count as stopped. No alert is sent for the warnings that follow from ' +
    'the absence of the peer.'
  static override examples = [
    '<%= config.bin %> peer maintenance p2 on --for 30m',
    '<%= config.bin %> peer maintenance p2 off --wait',
  ]
  static override args = {
    peer: Args.string({ required: true, description: 'peer name' }),
    switch: Args.string({ required: true, description: 'on or off', options: ['on', 'off'] }),
  }
  static override flags = {
    for: Flags.string({
      description: 'duration of the maintenance',
      default: defaults.maintenance,
      helpValue: 'DURATION',
    }),
    ...exportsToFlags,
    force: Flags.boolean({ description: 'start even if it is not safe to stop the peer' }),
    wait: Flags.boolean({
      char: 'w',
      description: 'before ending it, wait until the peer is up and its replicas are in sync',
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(PeerMaintenance)
    const for_ms = args.switch === 'on' ? parseDuration(flags.for) : 0
    const params = { name: args.peer }
    const api = this.client(flags)
    if (flags.wait && args.switch === 'on')
      throw new ShoalError('usage', '--wait applies only to off', { next: 'omit --wait' })
    const to = flags['exports-to']
    if (to && args.switch === 'off')
      throw new ShoalError('usage', '--exports-to applies only to on', {
        next: `to take exports back, on ${args.peer}: shoal export create --from PEER --takeover`,
      })
    const move =
      to &&
      (await confirmExportsTo(
        args.peer,
        { name: to, api: this.client({ ...flags, peer: to }) },
        false,
        (action, name) => this.confirmDestructive(action, name, flags),
      ))
    if (flags.wait) await this.#awaitResync(api, args.peer)
    this.reportChange()
    const body = { for_ms, force: flags.force, take_exports: move ? move.volumes : undefined }
    const peer = await (move ? move.to : api).call('peer.maintenance', { params, body })
    const moved = move ? await move.run() : undefined
    if (moved) this.note(describeMove(moved))
    const mayStop = for_ms > 0 && !flags.force && peer.state !== 'down'
    const check = mayStop ? await api.call('peer.ok_to_stop', { params }) : null
    for (const reason of check?.reasons ?? []) this.note(`do not stop it yet: ${reason}`)
    this.print(flags.json, { ...peer, export_move: moved }, () =>
      peer.maintenance_until === null
        ? `${peer.name} is not in maintenance`
        : `${peer.name} is in maintenance until ${peer.maintenance_until}`,
    )
    if (moved && !flags.json) this.print(false, moved, () => formatAddresses(moved))
  }

  async #awaitResync(api: ApiClient, name: string): Promise<void> {
    for (let noted = ''; ; await sleep(pollMs)) {
      const awaited = await this.#describeWait(api, name)
      if (awaited === undefined) return
      if (awaited !== noted) this.note(awaited)
      noted = awaited
    }
  }

  /** Returns what must still happen to the peer `name` before the next one may stop, if anything. */
  async #describeWait(api: ApiClient, name: string): Promise<string | undefined> {
    const { state, out_of_sync, is_client } = await api.call('peer.show', { params: { name } })
    if (state === 'out') return undefined
    if (state === 'down' || state === 'suspect') return `waiting for ${name} to return`
    if (out_of_sync > 0) return `waiting for the resync of ${name}`
    // One of two servers regains its vote only after its resync.
    const { state: readiness, voters } = await api.call('tie_breaker.show')
    const isSecond = voters.length === (voters.includes(name) ? 2 : 1) && !is_client
    return readiness === 'pending' && isSecond ? `waiting for the vote of ${name}` : undefined
  }
}
