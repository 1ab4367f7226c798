// The list of volumes with their state and current I/O.
import { useState } from 'preact/hooks'
import type { Reply } from '../../api/contract.ts'
import { Icon } from '../components/icon.tsx'
import { RecycleBin } from '../components/recycle-bin.tsx'
import { Empty, PageHeader, Pending, SearchField, StateBadge, usePaged } from '../components/ui.tsx'
import { compareNames } from '../data/failure-domains.ts'
import { useQuery, useSession } from '../data/hooks.ts'
import type { Io } from '../data/io-history.ts'
import { show } from '../data/text.ts'
import { CreateVolumeDialog } from '../dialogs/volume-dialogs.tsx'

type Volume = Reply<'volume.show'>

/** Lists the volumes that match the search, by name, label, policy, state or peer. */
export function VolumesPage() {
  const { mayOperate } = useSession()
  const query = useQuery('volume.list')
  const [search, setSearch] = useState('')
  const [isCreating, setCreating] = useState(false)
  const found = query.data?.filter(volume => searchText(volume).includes(search)).sort(compareNames)
  return (
    <>
      <PageHeader title="Volumes">
        <SearchField label="Search volumes" onInput={setSearch} />
        {mayOperate && (
          <button type="button" class="primary" onClick={() => setCreating(true)}>
            <Icon name="plus" />
            Create volume
          </button>
        )}
      </PageHeader>
      <div class="card">
        {!found ? (
          <Pending query={query} />
        ) : found.length > 0 ? (
          <VolumeTable volumes={found} />
        ) : (
          <Empty icon="volumes" title={search ? 'No volume matches' : 'There are no volumes yet'} />
        )}
      </div>
      <RecycleBin />
      {isCreating && <CreateVolumeDialog onClose={() => setCreating(false)} />}
    </>
  )
}

function searchText({ name, policy, state, attachments, labels }: Volume): string {
  const pairs = Object.entries(labels).map(pair => pair.join('='))
  return [name, policy, state, ...attachments.map(one => one.peer), ...pairs]
    .join(' ')
    .toLowerCase()
}

function VolumeTable({ volumes }: { volumes: Volume[] }) {
  const { io } = useSession()
  const ioByName = new Map(io.latest?.volumes.map(one => [one.name, one]))
  const [shown, more] = usePaged(volumes)
  return (
    <>
      <table>
        <thead>
          <tr>
            <th>Name</th>
            <th>State</th>
            <th class="number">Size</th>
            <th class="wide">Policy</th>
            <th class="wide">In use on</th>
            <th class="number">IOPS</th>
            <th class="number wide">Throughput</th>
          </tr>
        </thead>
        <tbody>
          {shown.map(volume => (
            <VolumeRow key={volume.id} volume={volume} io={ioByName.get(volume.name)} />
          ))}
        </tbody>
      </table>
      {more}
    </>
  )
}

function VolumeRow({ volume, io }: { volume: Volume; io: Io | undefined }) {
  const { name, state, attached, attachments } = volume
  const isDeleted = state === 'deleting' || state === 'retained'
  const none = <span class="muted">–</span>
  return (
    <tr>
      <th scope="row">{isDeleted ? name : <a href={`#/volumes/${name}`}>{name}</a>}</th>
      <td>
        <StateBadge state={state} />
      </td>
      <td class="number">{show.size(volume.size)}</td>
      <td class="wide">{volume.policy}</td>
      <td class="wide">
        {attachments.map(one => one.peer).join(', ') || none}{' '}
        <span class="muted">{attached?.via}</span>
      </td>
      <td class="number">{io ? show.count(io.read.iops + io.write.iops) : none}</td>
      <td class="number wide">
        {io ? show.throughput(io.read.bytes_per_second + io.write.bytes_per_second) : none}
      </td>
    </tr>
  )
}
