// Notes the exports and hosts of earlier releases that are more open than a new one would be. Closing them
// automatically could lock their clients out, so each finding names the command that does.
import type { Finding } from '../../../common/finding.ts'
import { type ClusterState, peerName } from '../../../data/state.ts'
import { wipeOf, wipes } from '../../../state/documents/wipes.ts'
import { declinedSecrets, isOpenHost } from '../../../state/exports/open-hosts.ts'
import {
  exportedName,
  isOnCommonSocket,
  tlsExports,
  writersOnSeveralPaths,
} from '../../../state/exports/tls-exports.ts'
import { isTransferExport } from '../../../state/exports/transfer-exports.ts'
import { workloadsOf } from '../../../state/exports/workloads.ts'
import { volumeWithId } from '../../../state/lookups.ts'

const namedMax = 20

/** Returns at most one finding of each code. Its command is for the first object that it names. */
export function accessFindings(state: ClusterState): Finding[] {
  return [commonSocketFinding, openHostFinding, multipathFinding, oldBlocksFinding].flatMap(find =>
    find(state),
  )
}

function commonSocketFinding(state: ClusterState): Finding[] {
  const services = new Set(workloadsOf(state).map(one => one.volume))
  const exports = state.exports.filter(
    one => isOnCommonSocket(one) && !isTransferExport(one) && !services.has(one.volume),
  )
  const [first] = exports
  if (!first) return []
  const names = exports.map(one => exportedName(state, one))
  return [
    {
      health: 'ok',
      code: 'export_common_socket',
      message: `the exports of ${listed(names)} are on the common NBD socket, whose clients can reach all of them and the API`,
      next: `for each, stop its client and give it the new address; on ${peerName(state, first.peer)}: shoal export delete ${first.id} && shoal export create ${names[0]}`,
    },
  ]
}

function openHostFinding(state: ClusterState): Finding[] {
  const names = state.iscsi.hosts
    .filter(one => isOpenHost(one) && !declinedSecrets.get(state, one.name))
    .map(one => one.name)
  if (names.length === 0) return []
  return [
    {
      health: 'ok',
      code: 'host_unauthenticated',
      message: `any machine can log in as ${names.length > 1 ? 'the hosts' : 'host'} ${listed(names)}`,
      next: `for each, set a secret and configure it there: shoal host set ${names[0]} --chap; or keep that with --no-chap`,
    },
  ]
}

function multipathFinding(state: ClusterState): Finding[] {
  for (const [id, exports] of Map.groupBy(tlsExports(state), one => one.volume)) {
    const [host] = writersOnSeveralPaths(exports.map(one => one.endpoint.access))
    if (host === undefined) continue
    const last = exports.findLast(one => one.endpoint.access.some(each => each.host === host))!
    return [
      {
        health: 'warn',
        code: 'nbd_multipath',
        message: `host ${host} can write to ${volumeWithId(state, id)!.name} over NBD through several peers; with multipath, old writes can overwrite newer data`,
        next: `keep one path, or use iSCSI; on ${peerName(state, last.peer)}: shoal export delete ${last.id}`,
      },
    ]
  }
  return []
}

function oldBlocksFinding(state: ClusterState): Finding[] {
  const names = [...wipes.all(state).keys()]
    .flatMap(id => volumeWithId(state, Number(id)) ?? [])
    .filter(one => one.recycled === null && wipeOf(state, one)?.state === 'cancelled')
    .map(one => one.name)
  if (names.length === 0) return []
  return [
    {
      health: 'ok',
      code: 'old_blocks_remain',
      message: `the disks may still have unencrypted blocks of ${listed(names)}, or blocks under a former key`,
      next: `for each, overwrite them: shoal volume set ${names[0]} --encrypt`,
    },
  ]
}

function listed(names: string[]): string {
  const more = names.length > namedMax ? ` and ${names.length - namedMax} more` : ''
  return names.slice(0, namedMax).join(', ') + more
}
