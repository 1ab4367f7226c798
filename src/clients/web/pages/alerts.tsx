// The alert targets, the silences, and what has been sent.
import type { Reply } from '../../../api/contract.ts'
import * as actions from '../actions/cluster.tsx'
import { ActionButtons } from '../actions/dialog.tsx'
import { type Column, Table } from '../components/table.tsx'
import { Card, PageHeader, StateBadge } from '../components/ui.tsx'
import { useQuery, useStatus } from '../data/hooks.ts'
import { orDash, sentence, showTime } from '../data/text.ts'

type Alerts = Reply<'alert.list'>

const targetColumns: Column<Reply<'alert.add_target'>>[] = [
  { header: 'Name', cell: row => row.name },
  { header: 'Destination', class: 'wide', cell: row => row.destination },
  {
    header: 'Receives',
    class: 'wide',
    cell: row => (row.severity === 'error' ? 'Errors' : 'Warnings and errors'),
  },
  {
    header: 'State',
    cell: ({ failure }) => (
      <>
        <StateBadge state={failure ? 'failed' : 'ok'} />
        {failure && <div class="muted">{sentence(failure)}</div>}
      </>
    ),
  },
  {
    header: 'Actions',
    class: 'buttons',
    cell: ({ name }) => (
      <ActionButtons
        subject={name}
        actions={[actions.testAlertTarget(name), actions.removeAlertTarget(name)]}
      />
    ),
  },
]

const silenceColumns: Column<Alerts['silences'][number]>[] = [
  { header: 'Health code', cell: row => row.code ?? 'All codes' },
  { header: 'Until', class: 'short', cell: row => showTime(row.until) },
  { header: 'Reason', class: 'wide', cell: row => orDash(row.reason) },
  {
    header: 'Actions',
    class: 'buttons',
    cell: ({ code }) => (
      <ActionButtons
        subject={`silence of ${code ?? 'all codes'}`}
        actions={[actions.endSilence(code)]}
      />
    ),
  },
]

const notificationColumns: Column<Alerts['notifications'][number]>[] = [
  { header: 'Notification', cell: row => row.summary },
  { header: 'Time', class: 'short', cell: row => showTime(row.time) },
  { header: 'Pending for', class: 'wide', cell: row => orDash(row.pending.join(', ')) },
]

/** Shows where alerts go, and the latest ones. */
export function AlertsPage() {
  const targets = useQuery('alert.list_targets')
  const query = useQuery('alert.list')
  const silence = actions.silenceAlerts([...new Set(useStatus().reasons.map(one => one.code))])
  const hint = 'A target receives one message whenever a problem appears, worsens or clears.'
  return (
    <>
      <PageHeader title="Alerts">
        <ActionButtons
          actions={[actions.addAlertTarget('webhook'), actions.addAlertTarget('smtp'), silence]}
        />
      </PageHeader>
      <Card title="Targets">
        <Table
          query={targets}
          columns={targetColumns}
          rows={targets.data}
          keyOf={row => row.name}
          empty={{ icon: 'alerts', title: 'Alerts are not sent anywhere', hint }}
        />
      </Card>
      <Card title="Silences">
        <Table
          query={query}
          columns={silenceColumns}
          rows={query.data?.silences}
          keyOf={row => row.code ?? ''}
          empty={{ icon: 'alerts', title: 'Nothing is silenced' }}
        />
      </Card>
      <Card title="Latest notifications">
        <Table
          query={query}
          columns={notificationColumns}
          rows={query.data?.notifications.toReversed()}
          keyOf={row => row.id}
          empty={{ icon: 'events', title: 'Nothing has been sent yet' }}
        />
      </Card>
    </>
  )
}
