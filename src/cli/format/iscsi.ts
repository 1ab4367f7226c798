// Formats iSCSI hosts, targets and SCSI reservations.
import type { Reply } from '../../api/contract.ts'
import { type Column, renderTable } from '../../common/text/table.ts'
import { renderFields } from './output.ts'

type Host = Reply<'host.show'>
type Target = Reply<'iscsi.show'>
type Path = Target['paths'][number]
type Reservations = Reply<'reservation.show'>

const chapText = { none: 'no', one_way: 'yes', mutual: 'mutual' }

/** The columns of `shoal host list`. */
export const hostColumns: Column<Host>[] = [
  { header: 'name', value: row => row.name },
  { header: 'chap', value: row => chapText[row.chap] },
  { header: 'volumes', value: row => String(row.volumes.length), align: 'right' },
  { header: 'initiators', value: row => row.initiators.join(',') },
  { header: 'networks', value: row => row.networks.join(',') || 'any', isWide: true },
]

type Credentials = NonNullable<Reply<'host.create'>['credentials']>

function hasIscsiName({ initiators }: Host): boolean {
  return initiators.some(one => !one.startsWith('nqn.'))
}

/** Returns where a Linux host needs its new credentials. */
export function secretAdvice(host: Host, credentials: Credentials): string {
  const { user, secret, mutual_user, mutual_secret, nvme_key, nvme_controller_key } = credentials
  const settings = Object.entries({
    authmethod: 'CHAP',
    username: user,
    password: secret,
    ...(mutual_secret !== null && { username_in: mutual_user, password_in: mutual_secret }),
  })
  const iscsi = ['discovery.sendtargets', 'node.session'].flatMap(scope =>
    settings.map(([key, value]) => `  ${scope}.auth.${key} = ${value}`),
  )
  const controller = nvme_controller_key ? ` --dhchap-ctrl-secret ${nvme_controller_key}` : ''
  return [
    'the secrets are not shown again',
    ...(hasIscsiName(host)
      ? ['on Linux, put these lines into /etc/iscsi/iscsid.conf:', ...iscsi]
      : []),
    ...(nvme_key
      ? ['add this to each nvme connect:', `  --dhchap-secret ${nvme_key}${controller}`]
      : []),
  ].join('\n')
}

/** Formats a host, followed by its new credentials if there are any. */
export function formatHost(host: Host, credentials?: Credentials | null): string {
  const chap = hasIscsiName(host) || !credentials?.nvme_key ? credentials : null
  const secrets = [
    ['chap user', chap?.user ?? null],
    ['chap secret', chap?.secret ?? null],
    ['target user', chap?.mutual_user ?? null],
    ['target secret', chap?.mutual_secret ?? null],
    ['nvme key', credentials?.nvme_key ?? null],
    ['controller key', credentials?.nvme_controller_key ?? null],
  ] as const
  return renderFields([
    ['name', host.name],
    ['initiators', host.initiators.join(', ') || 'none'],
    ['certificates', host.certificates.join(', ') || 'none'],
    ['networks', host.networks.join(', ') || 'any'],
    ['volumes', host.volumes.join(', ') || 'none'],
    ['chap', chapText[host.chap]],
    ...secrets.filter(([, value]) => value !== null),
  ])
}

const pathColumns: Column<Path>[] = [
  { header: 'gateway', value: row => row.peer },
  { header: 'portal', value: row => `${row.portal},${row.tag}` },
  { header: 'state', value: row => row.state },
  { header: 'sessions', value: row => String(row.sessions.length), align: 'right' },
]

const sessionColumns: Column<Path['sessions'][number] & { peer: string }>[] = [
  { header: 'host', value: row => row.host ?? '-' },
  { header: 'gateway', value: row => row.peer },
  { header: 'source', value: row => row.source },
  { header: 'since', value: row => row.since },
  { header: 'initiator', value: row => row.initiator },
]

const registrationColumns: Column<Reservations['registrations'][number]>[] = [
  { header: 'key', value: row => row.key },
  { header: 'holder', value: row => (row.holder ? 'yes' : 'no') },
  { header: 'gateway', value: row => row.peer ?? 'all' },
  { header: 'isid', value: row => row.isid },
  { header: 'initiator', value: row => row.initiator },
]

function tableUnlessEmpty<T>(rows: T[], columns: Column<T>[]): string[] {
  return rows.length > 0 ? [renderTable(rows, columns)] : []
}

/** Formats a target with its paths and sessions. */
export function formatTarget(target: Target): string {
  const hosts = target.hosts.map(one => (one.read_only ? `${one.name} (read-only)` : one.name))
  const fields = renderFields([
    ['volume', target.volume],
    ['target', target.target],
    ['wwid', target.wwid],
    ['hosts', hosts.join(', ') || 'none'],
  ])
  const sessions = target.paths.flatMap(({ peer, sessions }) =>
    sessions.map(one => ({ ...one, peer })),
  )
  return [
    fields,
    ...tableUnlessEmpty(target.paths, pathColumns),
    ...tableUnlessEmpty(sessions, sessionColumns),
  ].join('\n\n')
}

/** Formats the reservation of a volume, and its registered keys. */
export function formatReservations(found: Reservations): string {
  const legacy = found.reserved_by && `RESERVE(6) by ${found.reserved_by}`
  const fields = renderFields([
    ['reservation', found.type ?? legacy ?? 'none'],
    ['generation', String(found.generation)],
  ])
  return [fields, ...tableUnlessEmpty(found.registrations, registrationColumns)].join('\n\n')
}
