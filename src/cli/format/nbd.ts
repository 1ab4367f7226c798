// Formats the NBD exports of a volume with their hosts and sessions.
import type { Reply } from '../../api/contract.ts'
import { type Column, renderTable } from '../../common/text/table.ts'

type Path = Reply<'nbd.show'>['paths'][number]
type Session = NonNullable<Path['sessions']>[number] & { peer: string }

const hostsText = ({ hosts }: Path) =>
  hosts?.map(one => (one.read_only ? `${one.name} (read-only)` : one.name)).join(', ')

const pathColumns: Column<Path>[] = [
  { header: 'id', value: row => String(row.id), align: 'right' },
  { header: 'peer', value: row => row.peer },
  { header: 'state', value: row => row.state },
  { header: 'sessions', value: row => String(row.sessions?.length ?? '-'), align: 'right' },
  { header: 'uri', value: row => row.uri },
  { header: 'hosts', value: row => (row.hosts ? hostsText(row) || 'none' : '-') },
]

const sessionColumns: Column<Session>[] = [
  { header: 'host', value: row => row.host ?? '-' },
  { header: 'peer', value: row => row.peer },
  { header: 'source', value: row => row.source },
  { header: 'since', value: row => row.since },
]

/** Formats the exports, followed by their sessions if there are any. */
export function formatNbdPaths({ paths }: Reply<'nbd.show'>): string {
  const all = paths.flatMap(({ peer, sessions }) => sessions?.map(one => ({ ...one, peer })) ?? [])
  const table = renderTable(paths, pathColumns)
  return all.length > 0 ? `${table}\n\n${renderTable(all, sessionColumns)}` : table
}

/** The columns of `shoal export reserved list`. */
export const reservedNameColumns: Column<Reply<'reserved_name.list'>[number]>[] = [
  { header: 'name', value: row => row.name },
  { header: 'kind', value: row => row.kind },
  { header: 'owner', value: row => String(row.owner_id), align: 'right' },
  { header: 'since', value: row => row.since },
]
