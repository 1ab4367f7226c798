// The allowed import directions between the folders of src/ (docs/ARCHITECTURE.md). Every folder
// may import `common`; all other edges are listed here.
import { dirname, join, normalize } from 'node:path'
import type { SourceFile } from './sources.ts'

/** The folders that only group others. Each folder in them has its own entry. */
const groups = ['clients', 'drivers', 'services']

/** Every service may report its health through this interface. */
const healthInterface = 'src/services/cluster/health-source.ts'

const clusterState = ['data', 'state']
const apiClient = ['api/client', 'api/contract', 'api/shown-objects']
const mounting = ['drivers/mount', 'filesystems']

/** From the bottom up. `native` is src/native.ts, the only importer of the addon. */
const allowedImports: Record<string, readonly string[]> = {
  common: [],
  placement: [],
  native: [],
  gossip: [],
  data: [],
  state: ['data'],
  filesystems: ['native'],
  images: ['filesystems', 'native'],
  disk: [...clusterState, 'native'],
  ublk: [...clusterState, 'filesystems', 'native'],

  'services/tasks': clusterState,
  'services/cluster': [...clusterState, 'placement', 'services/tasks'],
  'services/volume': [
    ...clusterState,
    'filesystems/content-size',
    'images',
    'native',
    'placement',
    'services/cluster',
    'services/tasks',
  ],
  'services/monitoring': [...clusterState, 'services/cluster'],
  'services/remote-api': [
    ...clusterState,
    'gossip/membership/identity',
    'gossip/membership/keys',
    'services/cluster/projects',
  ],
  'services/credentials': [...clusterState, 'native', 'services/remote-api/authority-key'],
  'services/buckets': [...clusterState, 'native', 'services/credentials/certificates'],
  'services/protection': [
    ...clusterState,
    'native',
    'services/buckets',
    'services/cluster/capacity/space-limits',
    'services/cluster/history',
    'services/cluster/projects',
    'services/credentials',
    'services/remote-api/listener',
    'services/tasks',
    'services/volume',
  ],
  'services/tie-breaker': [
    ...clusterState,
    'native',
    'services/buckets',
    'services/protection/jobs',
  ],
  'services/sites': ['data', 'services/protection', 'services/tasks', 'services/tie-breaker'],
  'services/failover': [
    ...clusterState,
    'filesystems',
    'services/cluster',
    'services/tasks',
    'services/volume',
    'ublk',
  ],
  'services/branches': [
    ...clusterState,
    'services/cluster/capacity/space-limits',
    'services/failover/changes',
    'services/protection/schedules',
    'services/tasks',
    'services/volume',
  ],
  'services/doctor': [...clusterState, 'filesystems/mount-table', 'services/failover/requirements'],
  'services/qualify': [
    'services/tasks',
    ...clusterState,
    'disk',
    'native',
    'placement',
    'services/doctor/machine',
  ],

  api: [...clusterState, 'disk', 'images/layers', 'placement', 'services', 'ublk'],

  'drivers/mount': [...apiClient, 'filesystems'],
  'drivers/docker': [...apiClient, ...mounting, 'data/state', 'state/lookups'],
  'drivers/csi': [...apiClient, ...mounting],
  'drivers/hypervisors': [...apiClient, ...mounting],

  'clients/web': [...apiClient, 'api/endpoints'],
  'clients/apply': apiClient,
  'clients/restore': [...apiClient, 'clients/apply', 'services/protection/backups/restore-choice'],
  'clients/support': [...apiClient, 'api/endpoints', 'services/doctor'],
  'clients/qualify': apiClient,
  'clients/demo': [...apiClient, ...mounting],

  daemon: [
    ...clusterState,
    ...mounting,
    'api',
    'disk',
    'drivers/docker',
    'gossip',
    'native',
    'placement',
    'services',
    'ublk',
  ],
  cli: [...apiClient, ...mounting, 'clients/demo', 'images', 'placement'],
  commands: [...apiClient, ...mounting, 'cli', 'clients/demo', 'images', 'placement'],
}

/** Additional imports that are allowed for single files. */
const exceptions: Record<string, readonly string[]> = {
  'src/daemon/cluster-dump.ts': ['clients/apply'],
  'src/daemon/cluster-restore.ts': ['clients/restore'],
  'src/cli/format/cluster-restore.ts': ['clients/restore'],
  'src/commands/backup/restore.ts': ['clients/restore'],
  'src/commands/service/allow.ts': ['services/failover/workloads/allowing'],
  'src/cli/daemon-main.ts': ['daemon'],
  'src/cli/host-certificates.ts': ['services/remote-api/x509'],
  'src/cli/erase-disk.ts': ['native', 'disk/contents', 'disk/divided-drive'],
  'src/cli/format/rescue.ts': ['data/generated'],
  'src/cli/import/live-move.ts': ['drivers/hypervisors'],
  'src/cli/rescue.ts': ['native', 'data/generated'],
  'src/cli/transfer.ts': ['native'],
  'src/commands/apply.ts': ['clients/apply'],
  'src/daemon/cluster-files/cluster-files.ts': ['clients/apply'],
  'src/commands/csi.ts': ['drivers/csi'],
  'src/commands/libvirt-hook.ts': ['drivers/hypervisors'],
  'src/commands/opennebula-driver.ts': ['drivers/hypervisors'],
  'src/commands/daemon/docker-relay.ts': ['drivers/docker'],
  'src/commands/daemon/remove-devices.ts': ['daemon'],
  'src/commands/detach.ts': ['ublk'],
  'src/commands/doctor.ts': ['services/doctor'],
  'src/commands/qualify.ts': ['clients/qualify'],
  'src/clients/qualify/unused-drive.ts': [
    'disk/backing',
    'disk/contents',
    'disk/write-cache',
    'native',
    'services/qualify',
  ],
  'src/commands/support-bundle.ts': ['clients/support'],
  'src/clients/demo/down.ts': ['ublk'],
}

/** An import edge. Both paths are relative to the repository. */
export interface Import {
  from: string
  to: string
}

/** Lists the file's relative imports, static and dynamic. */
export function importsOf(file: SourceFile): Import[] {
  const pattern = /(?:from|import)\s*\(?\s*'(\.{1,2}\/[^']+)'/g
  return [...file.text.matchAll(pattern)].map(match => ({
    from: file.path,
    to: normalize(join(dirname(file.path), match[1]!)),
  }))
}

/** Returns the key of `allowedImports` that applies to a file. */
function folderOf(path: string): string {
  const [, top = '', inner] = path.replace(/\.ts$/, '').split('/')
  return groups.includes(top) ? `${top}/${inner}` : top
}

/** Explains why the import is not allowed, or returns undefined if it is. */
export function forbidden(one: Import): string | undefined {
  const [from, to] = [folderOf(one.from), folderOf(one.to)]
  if (from === to || to === 'common') return undefined
  if (from.startsWith('services/') && one.to === healthInterface) return undefined
  const allowed = [...(allowedImports[from] ?? []), ...(exceptions[one.from] ?? [])]
  const isAllowed = allowed.some(
    target => target === to || one.to === `src/${target}.ts` || one.to.startsWith(`src/${target}/`),
  )
  if (isAllowed) return undefined
  return allowedImports[from]
    ? `${one.from} imports ${one.to}: ${from} may import ${['common', ...allowed].join(', ')}`
    : `${one.from}: src/${from} is not listed in test/tidy/imports.ts`
}
