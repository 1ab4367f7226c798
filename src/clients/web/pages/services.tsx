// The list of the services that follow their volumes, and the page of one.
import type { Reply } from '../../../api/contract.ts'
import { ActionButtons } from '../actions/dialog.tsx'
import { rehearseService, toggleService, toggleSupervision } from '../actions/services.ts'
import { PeerLinks } from '../components/peer-links.tsx'
import { type Column, PagedTable } from '../components/table.tsx'
import { BackLink, Card, Facts, PageHeader, Pending, StateBadge } from '../components/ui.tsx'
import { foundData, useQuery } from '../data/hooks.ts'
import { orDash, showTime } from '../data/text.ts'
import { ServicePeers } from '../panels/service.tsx'

type Service = Reply<'service.show'>

const titles = { unit: 'systemd units', domain: 'libvirt domain', nbd: 'NBD export' }

function servedBy({ serving_peer }: Service) {
  return serving_peer ? <PeerLinks names={serving_peer} /> : orDash(null)
}

const columns: Column<Service>[] = [
  { header: 'Name', cell: row => <a href={`#/services/${row.name}`}>{row.name}</a> },
  { header: 'State', cell: row => <StateBadge state={row.state} /> },
  { header: 'Runs', class: 'wide', cell: row => <code>{row.target}</code> },
  { header: 'Served by', cell: servedBy },
]

/** Lists the services. */
export function ServicesPage() {
  const query = useQuery('service.list')
  const hint = 'A service keeps a database or a machine running. See shoal service create.'
  return (
    <>
      <PageHeader title="Services" />
      <div class="card">
        <PagedTable
          {...{ query, columns }}
          rows={query.data}
          keyOf={row => row.name}
          empty={{ icon: 'services', title: 'There are no services', hint }}
        />
      </div>
    </>
  )
}

/** Shows the service `name`. */
export function ServicePage({ name }: { name: string }) {
  const query = useQuery('service.show', { params: { name } })
  const service = foundData(query)
  return (
    <>
      <BackLink page="services" label="Services" />
      <PageHeader title={name} beside={service && <StateBadge state={service.state} />}>
        {service && (
          <ActionButtons
            actions={[rehearseService(service), toggleSupervision(service), toggleService(service)]}
          />
        )}
      </PageHeader>
      {service ? (
        <>
          <Card title={titles[service.kind]}>
            <Facts
              facts={{
                Runs: [service.target, ...service.extra_units].join(', '),
                Volumes: service.volumes.join(', '),
                Address: service.address
                  ? [service.address, ...service.extra_addresses].join(', ')
                  : orDash(null),
                Probe: service.probe ?? orDash(null),
                Supervision: service.unsupervised_until
                  ? `suspended until ${showTime(service.unsupervised_until)}`
                  : 'active',
                'Served by': servedBy(service),
              }}
            />
          </Card>
          <ServicePeers service={service} />
        </>
      ) : (
        <Pending query={query} />
      )}
    </>
  )
}
