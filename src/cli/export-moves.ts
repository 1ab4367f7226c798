// Moves the exports of one peer to another, for `export create --from` and for the flag `--exports-to` of
// the commands that take a peer out of service.
import { Flags } from '@oclif/core'
import type { ApiClient } from '../api/client.ts'
import type { Reply } from '../api/contract.ts'
import { ShoalError } from '../common/errors.ts'
import { confirmFlags } from './base-command.ts'

/** The result of a move. */
export type Move = Reply<'export.move'>

/** A move that the operator has confirmed. */
export interface ConfirmedMove {
  /** The client of the peer that takes the exports. */
  to: ApiClient
  /** The volumes whose exports move. Undefined for none, and in a dry run. */
  volumes: string[] | undefined
  /** Moves them unless another request has, and returns the result. A dry run only lists them. */
  run: () => Promise<Move>
}

/** The command's `confirmDestructive`, with its flags. */
type Ask = (action: string, name: string) => Promise<void>

/** The flags of a command that can move a peer's exports away. */
export const exportsToFlags = {
  'exports-to': Flags.string({
    description:
      "move the peer's exports on unix sockets to this peer, which disconnects their clients",
    helpValue: 'PEER',
  }),
  ...confirmFlags,
}

/** Asks the operator to confirm the takeover of the exports of the peer `from` by that of `to`. */
export async function confirmMove(
  from: string,
  to: ApiClient,
  isDryRun: boolean,
  ask: Ask,
): Promise<ConfirmedMove> {
  const plan = await to.call('export.move', { body: { from, dry_run: true } })
  const volumes = [...new Set(plan.exports.map(one => one.volume))]
  if (volumes.length === 0 || isDryRun) return { to, volumes: undefined, run: async () => plan }
  await ask(`disconnect the clients of ${countOf(plan)} on ${from}`, from)
  const body = { from, volumes, takeover: true, dry_run: false }
  const run = async () => ({ ...(await to.call('export.move', { body })), skipped: plan.skipped })
  return { to, volumes, run }
}

/**
 * Asks the operator to confirm the move of a peer's exports to the peer of `--exports-to`.
 * @throws ShoalError `conflict` if that peer is about to stop too.
 */
export async function confirmExportsTo(
  from: string,
  to: { name: string; api: ApiClient },
  isDryRun: boolean,
  ask: Ask,
): Promise<ConfirmedMove> {
  const { name, api } = to
  if (name !== from && (await api.call('peer.show', { params: { name } })).maintenance_until)
    throw new ShoalError('conflict', `${name} is in maintenance, and may be stopped at any time`, {
      next: `choose another peer, or first: shoal peer maintenance ${name} off`,
    })
  return confirmMove(from, api, isDryRun, ask)
}

/** Returns the addresses of the exports, one per line. */
export function formatAddresses({ exports }: Move): string {
  return exports.map(one => one.uri).join('\n')
}

/** Returns the notes for the operator about a move of exports to this peer. */
export function describeMove(move: Move, isDryRun = false): string {
  const stays = move.skipped.map(({ volume, reason }) => `${volume} stays, because ${reason}`)
  return [`${countOf(move)} ${isDryRun ? 'would move' : 'moved'}`, ...stays].join('\n')
}

function countOf({ exports }: Move): string {
  return exports.length === 1 ? '1 export' : `${exports.length} exports`
}
