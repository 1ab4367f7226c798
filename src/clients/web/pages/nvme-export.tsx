// The page of one NVMe export: its paths, its hosts, and the commands with which they connect.
import type { Reply } from '../../../api/contract.ts'
import { formatNvmeConnect } from '../../../common/nvme-connect.ts'
import { ActionButtons } from '../actions/dialog.tsx'
import { allowNvmeHosts, removeNvmeHost } from '../actions/nvme.ts'
import { toggleService } from '../actions/services.ts'
import { deleteExport } from '../actions/volumes.tsx'
import { type Column, Table } from '../components/table.tsx'
import { BackLink, Card, Facts, PageHeader, Pending, StateBadge } from '../components/ui.tsx'
import type { Action } from '../data/action.ts'
import { foundData, slowRefreshMs, useQuery } from '../data/hooks.ts'
import { ClientCommands, ServicePeers, serviceFacts } from '../panels/service.tsx'

type NvmeExport = Reply<'nvme.show'>

/** Shows the NVMe export of the volume `name`. */
export function NvmeExportPage({ name }: { name: string }) {
  const query = useQuery('nvme.show', { params: { name } }, slowRefreshMs)
  const shown = foundData(query)
  return (
    <>
      <BackLink page="exports" label="Exports" />
      <PageHeader title={name} beside={shown && <StateBadge state={shown.state} />}>
        {shown && <ActionButtons actions={[toggleService(shown), unexport(shown)]} />}
      </PageHeader>
      {shown ? (
        <>
          <Card title="NVMe export">
            <Facts facts={{ ...serviceFacts(shown), Transports: shown.transports.join(', ') }}>
              <ClientCommands term="On each host" text={formatNvmeConnect(shown)} />
              <ClientCommands term="Disk" text={`/dev/disk/by-id/nvme-uuid.${shown.uuid}`} />
            </Facts>
          </Card>
          <ServicePeers service={shown} />
          <Hosts shown={shown} />
        </>
      ) : (
        <Pending query={query} />
      )}
    </>
  )
}

function unexport(shown: NvmeExport): Action {
  const action = deleteExport({ ...shown, peer: shown.peers.map(one => one.name).join(', ') })
  const run: Action['run'] = async (client, form, work) => {
    const notice = await action.run(client, form, work)
    location.replace('#/exports')
    return notice
  }
  return { ...action, run }
}

function Hosts({ shown: { volume, hosts } }: { shown: NvmeExport }) {
  const columns: Column<string>[] = [
    { header: 'Host', cell: host => host },
    {
      header: 'Actions',
      class: 'buttons',
      cell: host => <ActionButtons subject={host} actions={[removeNvmeHost(volume, host)]} />,
    },
  ]
  const allow = <ActionButtons subject={`for ${volume}`} actions={[allowNvmeHosts(volume)]} />
  return (
    <Card title="Hosts" aside={allow}>
      <Table
        columns={columns}
        rows={hosts}
        keyOf={host => host}
        empty={{ icon: 'exports', title: 'No host has access' }}
      />
    </Card>
  )
}
