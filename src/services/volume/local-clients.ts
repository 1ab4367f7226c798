// Lists the processes that use this peer's exports, and publishes the fenced ones for the status of the
// other peers. The data process decides which are fenced (docs/internals/clients.md).
import { readFile } from 'node:fs/promises'
import { basename } from 'node:path'
import { isDeepStrictEqual } from 'node:util'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { LocalClient } from '../../data/protocol.ts'
import { type ClientProcess, fencedClients } from '../../state/documents/flagged-clients.ts'
import { isRestricted } from '../../state/grants.ts'

/** The limit keeps the document of a peer small. */
const publishedMax = 100
const nameLengthMax = 100

/** Returns the connected processes, and the fenced ones that keep trying. */
export async function localClients(cluster: ClusterPort): Promise<ClientProcess[]> {
  return describe(await cluster.data.request('client.list', {}))
}

/** Returns only the fenced ones. */
export async function localFencedClients(cluster: ClusterPort): Promise<ClientProcess[]> {
  const fenced = (await cluster.data.request('client.list', {})).filter(one => one.is_fenced)
  return describe(fenced.slice(0, publishedMax))
}

/** Updates the document of the peer `self`. A restricted client reports them only in its own status. */
export async function publishFencedClients(cluster: ClusterPort, self: number): Promise<void> {
  const [fenced, state] = await Promise.all([localFencedClients(cluster), cluster.state()])
  if (state.level < 2 || isRestricted(state, self)) return
  if (isDeepStrictEqual(fenced, fencedClients.get(state, `${self}`) ?? [])) return
  await fencedClients.update(cluster, `${self}`, () => (fenced.length > 0 ? fenced : undefined))
}

function describe(clients: LocalClient[]): Promise<ClientProcess[]> {
  return Promise.all(
    clients.map(async ({ volume_id, kind, pid, is_fenced }) => ({
      volume: volume_id,
      kind: kind === 'nbd' ? kind : ('vhost-user' as const),
      pid,
      name: processName(await readFile(`/proc/${pid}/cmdline`, 'utf8').catch(() => '')),
      fenced: is_fenced,
    })),
  )
}

/**
 * Returns the program of a command line whose words end with NUL, and the value of QEMU's option `-name`.
 * Other arguments may be secret. The process chooses the text, so only harmless characters are kept.
 */
export function processName(commandLine: string): string {
  const words = commandLine.split('\0')
  const program = basename(words[0]!.split(' ')[0]!) || 'unknown'
  const at = words.indexOf('-name')
  const machine = at > 0 && words[at + 1]?.split(',')[0]?.replace(/^guest=/, '')
  const name = machine ? `${program} for ${machine}` : program
  return name.replace(/[^\w .+@:-]/g, '?').slice(0, nameLengthMax)
}
