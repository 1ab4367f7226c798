// Words a notification for a person, and as the JSON document that a webhook receives
// (docs/operating/monitoring.md#alerts). The channels send the result.
import type { AlertChange, AlertNotification } from '../../../data/state.ts'

/** A notification as it is sent. It is also the body of a webhook request in the format `json`. */
export interface AlertMessage {
  id: string
  time: string
  cluster: string
  /** The peer that sends it. */
  peer: string
  subject: string
  /** The subject and all changes. */
  text: string
  changes: ({ change: AlertChange['kind'] } & AlertChange['alert'])[]
}

const severityNames = { info: 'NOTICE', warn: 'WARNING', error: 'ERROR' }
const subjectCodesMax = 4

/**
 * Builds the message. A notification without changes is a test. It begins with `summary`, the answer of the
 * status at the time of sending, if that is known.
 */
export function messageOf(
  { id, time_ms, changes }: Omit<AlertNotification, 'pending'>,
  sender: { cluster: string; peer: string },
  summary?: { volumes: string; data: string },
): AlertMessage {
  const time = new Date(time_ms).toISOString()
  const subject = `[shoal ${sender.cluster}] ${summarize(changes, summary?.volumes)}`
  const footer = `Observed by peer ${sender.peer} at ${time}.`
  return {
    id,
    time,
    ...sender,
    subject,
    text: [subject, ...(summary ? [summary.data] : []), ...changes.map(describe), footer].join(
      '\n\n',
    ),
    changes: changes.map(({ kind, alert }) => ({ change: kind, ...alert })),
  }
}

/** Returns a line such as `WARNING: peer_down, degraded`, with any `answer` before the codes. The worst change must come first. */
export function summarize(changes: readonly AlertChange[], answer?: string): string {
  if (changes.length === 0) return 'Test of an alert target'
  const raised = changes.filter(one => one.kind !== 'cleared')
  const codes = (raised.length > 0 ? raised : changes).map(one => one.alert.code)
  const more = codes.length > subjectCodesMax ? ` and ${codes.length - subjectCodesMax} more` : ''
  const label = raised[0] ? severityNames[raised[0].alert.severity] : 'CLEARED'
  const listed = `${codes.slice(0, subjectCodesMax).join(', ')}${more}`
  return answer ? `${label}: ${answer.replace(/\.$/, '')} (${listed})` : `${label}: ${listed}`
}

function describe({ kind, alert: { code, severity, message, next } }: AlertChange): string {
  if (kind === 'cleared') return `CLEARED ${code}\nwas: ${message}`
  const trend = kind === 'worsened' ? ' (worse)' : ''
  return `${severityNames[severity]} ${code}${trend}\n${message}\nnext: ${next}`
}
