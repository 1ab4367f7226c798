// The allowed import directions between the folders of src/ (docs/ARCHITECTURE.md). Every folder
// may import `common`; all other edges are listed here.
import { dirname, join, normalize } from 'node:path'
import type { SourceFile } from './sources.ts'

/** `native` is src/native.ts, the only importer of the addon. */
const allowedImports: Record<string, readonly string[]> = {
  common: [],
  placement: [],
  native: [],
  data: [],
  gossip: [],
  cluster: ['data', 'placement'],
  volume: ['data', 'cluster', 'native', 'placement'],
  disk: ['data', 'native'],
  ublk: ['data', 'mount/fstab', 'mount/holders', 'native'],
  doctor: ['data', 'failover/requirements'],
  failover: ['data', 'cluster', 'mount', 'ublk', 'volume'],
  monitoring: ['data', 'cluster'],
  remote: ['data', 'gossip/membership/identity', 'gossip/membership/keys'],
  site: ['data', 'cluster/history', 'volume', 'native', 'remote/listener', 'remote/authority-key'],
  api: [
    'cluster',
    'site',
    'volume',
    'disk',
    'ublk',
    'data',
    'placement',
    'doctor',
    'remote',
    'monitoring',
    'failover',
  ],
  mount: ['api/client', 'api/contract', 'native'],
  web: ['api/client', 'api/contract', 'api/endpoints'],
  docker: ['api/client', 'data', 'mount'],
  csi: ['api/client', 'api/contract', 'mount'],
  hypervisors: ['api/client', 'api/contract', 'mount'],
  apply: ['api/client', 'api/contract'],
  support: ['api/client', 'api/endpoints', 'doctor'],
  demo: ['api/client', 'api/contract', 'mount'],
  cli: ['api/client', 'api/contract', 'demo', 'mount', 'placement'],
  commands: ['cli', 'api/client', 'api/contract', 'demo', 'mount', 'placement'],
  daemon: [
    'api',
    'cluster',
    'data',
    'disk',
    'docker',
    'failover',
    'gossip',
    'monitoring',
    'mount',
    'native',
    'placement',
    'ublk',
    'volume',
    'doctor',
    'remote',
    'site',
  ],
}

/** Additional imports that are allowed for single files. */
const exceptions: Record<string, readonly string[]> = {
  'src/cli/daemon-main.ts': ['daemon'],
  'src/cli/host-certificates.ts': ['remote/x509'],
  'src/cli/erase-disk.ts': ['native'],
  'src/cli/format/rescue.ts': ['data/generated'],
  'src/cli/rescue.ts': ['native', 'data/generated'],
  'src/cli/transfer.ts': ['native'],
  'src/commands/apply.ts': ['apply'],
  'src/commands/cluster/dump.ts': ['apply'],
  'src/commands/csi.ts': ['csi'],
  'src/commands/libvirt-hook.ts': ['hypervisors'],
  'src/commands/opennebula-driver.ts': ['hypervisors'],
  'src/commands/daemon/remove-devices.ts': ['daemon'],
  'src/commands/detach.ts': ['ublk'],
  'src/commands/doctor.ts': ['doctor'],
  'src/commands/support-bundle.ts': ['support'],
  'src/demo/down.ts': ['ublk'],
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

function topFolder(path: string): string {
  const [, second = ''] = path.split('/')
  return second.replace(/\.ts$/, '')
}

/** Explains why the import is not allowed, or returns undefined if it is. */
export function forbidden(one: Import): string | undefined {
  const [from, to] = [topFolder(one.from), topFolder(one.to)]
  if (from === to || to === 'common') return undefined
  const allowed = [...(allowedImports[from] ?? []), ...(exceptions[one.from] ?? [])]
  const isAllowed = allowed.some(
    target => target === to || one.to === `src/${target}.ts` || one.to.startsWith(`src/${target}/`),
  )
  if (isAllowed) return undefined
  return allowedImports[from]
    ? `${one.from} imports ${one.to}: ${from} may import ${['common', ...allowed].join(', ')}`
    : `${one.from}: src/${from} is not listed in test/tidy/imports.ts`
}
