// The table of the console's pages, in the order of the navigation. A new page needs one line here.
import type { ComponentType } from 'preact'
import type { Role } from '../../../common/roles.ts'
import type { IconName } from '../components/icon.tsx'
import { AlertsPage } from './alerts.tsx'
import { BackupsPage, BackupTargetPage } from './backups.tsx'
import { ImagesPage, OwnBinPage, OwnTasksPage, OwnVolumesPage } from './customer.tsx'
import { DiskPage, DisksPage } from './disks.tsx'
import { EventsPage, HistoryPage } from './events.tsx'
import { ExportsPage } from './exports.tsx'
import { MirrorPage, MirrorsPage } from './mirrors.tsx'
import { NvmeExportPage } from './nvme-export.tsx'
import { OverviewPage } from './overview.tsx'
import { PeerPage, PeersPage } from './peers.tsx'
import { PoliciesPage } from './policies.tsx'
import { ProjectsPage } from './projects.tsx'
import { ServicePage, ServicesPage } from './services.tsx'
import { SharePage, SharesPage } from './shares.tsx'
import { TasksPage } from './tasks.tsx'
import { TokensPage } from './tokens.tsx'
import { VolumePage } from './volume.tsx'
import { RecycleBinPage, VolumesPage } from './volumes.tsx'

/** An entry of the navigation. `List` is shown at `#/PATH`, and `Detail` at `#/PATH/NAME`. */
export interface Page {
  path: string
  label: string
  icon: IconName
  group?: string
  /** Whether the page has a tab in the bar of a phone. The others are in its menu. */
  isTab?: boolean
  /** The least role that sees the page. Default: `viewer`. */
  role?: Role
  List: ComponentType
  Detail?: ComponentType<{ name: string }>
}

function group(name: string, members: Page[]): Page[] {
  return members.map(page => ({ ...page, group: name }))
}

/** The pages of a token for the whole cluster. */
export const pages: readonly Page[] = [
  { path: '', label: 'Overview', icon: 'overview', isTab: true, List: OverviewPage },
  ...group('Data', [
    {
      path: 'volumes',
      label: 'Volumes',
      icon: 'volumes',
      isTab: true,
      List: VolumesPage,
      Detail: VolumePage,
    },
    {
      path: 'exports',
      label: 'Exports',
      icon: 'exports',
      List: ExportsPage,
      Detail: NvmeExportPage,
    },
    { path: 'shares', label: 'Shares', icon: 'shares', List: SharesPage, Detail: SharePage },
    {
      path: 'services',
      label: 'Services',
      icon: 'services',
      List: ServicesPage,
      Detail: ServicePage,
    },
    { path: 'mirrors', label: 'Mirrors', icon: 'mirrors', List: MirrorsPage, Detail: MirrorPage },
    {
      path: 'backups',
      label: 'Backups',
      icon: 'backups',
      List: BackupsPage,
      Detail: BackupTargetPage,
    },
    { path: 'bin', label: 'Recycle bin', icon: 'bin', List: RecycleBinPage },
  ]),
  ...group('Cluster', [
    {
      path: 'peers',
      label: 'Peers',
      icon: 'topology',
      isTab: true,
      List: PeersPage,
      Detail: PeerPage,
    },
    {
      path: 'disks',
      label: 'Disks',
      icon: 'disks',
      isTab: true,
      List: DisksPage,
      Detail: DiskPage,
    },
    { path: 'policies', label: 'Policies', icon: 'policies', List: PoliciesPage },
    { path: 'projects', label: 'Projects', icon: 'projects', List: ProjectsPage },
    { path: 'tokens', label: 'Tokens', icon: 'tokens', role: 'admin', List: TokensPage },
  ]),
  ...group('Activity', [
    { path: 'tasks', label: 'Tasks', icon: 'tasks', List: TasksPage },
    { path: 'alerts', label: 'Alerts', icon: 'alerts', isTab: true, List: AlertsPage },
    { path: 'events', label: 'Events', icon: 'events', List: EventsPage },
    { path: 'history', label: 'History', icon: 'history', List: HistoryPage },
  ]),
]

/** The pages of a token that is limited to a project or a prefix. */
export const customerPages: readonly Page[] = [
  {
    path: 'volumes',
    label: 'Volumes',
    icon: 'volumes',
    isTab: true,
    List: OwnVolumesPage,
    Detail: VolumePage,
  },
  { path: 'images', label: 'Images', icon: 'disks', isTab: true, List: ImagesPage },
  { path: 'exports', label: 'Exports', icon: 'exports', isTab: true, List: ExportsPage },
  {
    path: 'backups',
    label: 'Backups',
    icon: 'backups',
    isTab: true,
    List: BackupsPage,
    Detail: BackupTargetPage,
  },
  { path: 'tasks', label: 'Tasks', icon: 'tasks', isTab: true, List: OwnTasksPage },
  { path: 'bin', label: 'Recycle bin', icon: 'bin', List: OwnBinPage },
]
