// Offers remote clients the channels on which they send and receive the streams of their transfers.

import type { CallerWatch } from '../../../common/roles.ts'
import {
  type ChannelOffer,
  type StreamSelection,
  type Transfer,
  type TransferExport,
  unwrap,
} from '../../../native.ts'
import { endedError } from '../../volume/transfers/sessions.ts'
import type { TransferView } from '../../volume/transfers/transfers.ts'
import type { Channels } from './channels.ts'
import { type SiteContext, whileOpen } from './job.ts'

/** Connects transfers to channels. */
export class TransferChannels {
  readonly #channels: Channels
  readonly #sessions: SiteContext['sessions']

  constructor(channels: Channels, sessions: SiteContext['sessions']) {
    this.#channels = channels
    this.#sessions = sessions
  }

  /** Offers the channel from which a remote client reads the stream of a transfer. */
  offerSend(
    session: TransferView,
    selection: StreamSelection,
    watch: CallerWatch,
  ): Promise<ChannelOffer> {
    return this.#offerFor(session, watch, async (transfer, source) =>
      unwrap(await transfer.send(source, selection, null)),
    )
  }

  /** Offers the channel to which a remote client writes the stream of a transfer. */
  offerReceive(session: TransferView, watch: CallerWatch): Promise<ChannelOffer> {
    return this.#offerFor(session, watch, async (transfer, target) => {
      unwrap(await transfer.readHeader(null))
      return unwrap(await transfer.receive(target))
    })
  }

  /**
   * Offers a remote client a channel for a transfer, and runs `work` on it. The channel ends with
   * its transfer, because another export may then take the name.
   */
  #offerFor(
    { id, socket, export: name }: TransferView,
    watch: CallerWatch,
    work: (transfer: Transfer, exported: TransferExport) => Promise<unknown>,
  ): Promise<ChannelOffer> {
    const stop = new AbortController()
    void this.#sessions.ended(id).then(() => stop.abort(endedError()))
    // Otherwise the offer of a transfer that was ended at once would keep its room until it expires.
    const untilEnded: CallerWatch = onEnd => {
      stop.signal.addEventListener('abort', () => onEnd(stop.signal.reason))
      return watch(onEnd)
    }
    return this.#channels.offer(untilEnded, transfer =>
      whileOpen(transfer, stop.signal, () => work(transfer, { socket, name })),
    )
  }
}
