// Packs a stopped demo cluster into `test/golden/clusters`, and unpacks one for a test. An archive
// holds the peer directories with their disks. Its keys and secrets protect nothing.
import { execFileSync } from 'node:child_process'
import { createHash } from 'node:crypto'
import { existsSync, globSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { basename, join } from 'node:path'
import { constants, zstdCompressSync, zstdDecompressSync } from 'node:zlib'
import type { ApiClient } from '../../../src/api/client.ts'
import type { DemoPeer } from '../../../src/clients/demo/plan.ts'
import { until } from '../until.ts'
import { tool } from './demo-cluster.ts'

const clustersDir = join(import.meta.dirname, '../../golden/clusters')

/** What a later version must find in a frozen cluster. */
export interface FrozenContents {
  level: number
  /** The directory in which the cluster ran. */
  dir: string
  /** The SHA-256 of what was written to each volume and snapshot. */
  images: Record<string, string>
  /** Some of the values that the API shows for each of these volumes. */
  shown: Record<string, object>
  iscsi: { volume: string; host: string; initiator: string; secret: string }
  /** A backup of a volume of `images`. Its directory is relative to `dir`. */
  backup: { target: string; directory: string; volume: string; snapshot: string }
  /** From level 5 on: a backup in the same target that builds on the backup of its image. */
  cloneBackup?: { volume: string; snapshot: string }
  /** From level 2 on: a restricted client, and a volume of `images` that it may use. */
  client?: { peer: DemoPeer; volume: string }
  /** What `readRecords` returned. */
  records: Record<string, unknown>
}

/** Returns the names of the frozen clusters. */
export function frozenClusters(): string[] {
  mkdirSync(clustersDir, { recursive: true })
  const files = readdirSync(clustersDir).filter(file => file.endsWith('.json'))
  return files.map(file => basename(file, '.json'))
}

export function sha256(bytes: Buffer): string {
  return createHash('sha256').update(bytes).digest('hex')
}

/** Reads the volume that is exported over iSCSI with its CHAP secret, through the file `copy`. */
export async function readLun(
  api: ApiClient,
  iscsi: FrozenContents['iscsi'],
  copy: string,
): Promise<Buffer> {
  const { volume, host, initiator, secret } = iscsi
  await until('a login', async () => {
    const { paths } = await api.call('iscsi.show', { params: { name: volume } })
    const { portal, uri } = paths.find(one => one.state === 'optimized')!
    const login = { user: host, password: secret, 'initiator-name': initiator }
    const target = uri.split('/')[3]
    const file = { driver: 'iscsi', transport: 'tcp', portal, target, lun: 0, ...login }
    await tool('qemu-img', 'convert', '-f', 'raw', `json:${JSON.stringify({ file })}`, copy)
    return true
  })
  return readFileSync(copy)
}

/** Stores the cluster in `contents.dir`, without its logs, sockets and pid files. */
export function packCluster(name: string, contents: FrozenContents): void {
  // tar looks for zeros only in files that have holes.
  for (const disk of globSync(join(contents.dir, 'p?/disks/*')))
    execFileSync('fallocate', ['--dig-holes', disk])
  const sparse = ['--sparse', '--hole-detection=raw']
  const plain = ['--sort=name', '--owner=0', '--group=0', '--numeric-owner', '--mtime=@0']
  const omitted = ['p?/run', 'p?/log', '*.sock', '*.lock'].map(pattern => `--exclude=./${pattern}`)
  const args = ['-c', ...sparse, ...plain, ...omitted, '-C', contents.dir, '.']
  const archive = execFileSync('tar', args, { maxBuffer: 2 ** 30 })
  const params = { [constants.ZSTD_c_compressionLevel]: 19 }
  writeFileSync(join(clustersDir, `${name}.tar.zst`), zstdCompressSync(archive, { params }))
  writeFileSync(join(clustersDir, `${name}.json`), `${JSON.stringify(contents, null, 2)}\n`)
}

/** Unpacks a cluster into `dir`. Only the paths in two text files of each peer are adjusted. */
export function unpackCluster(name: string, dir: string): FrozenContents {
  const input = zstdDecompressSync(readFileSync(join(clustersDir, `${name}.tar.zst`)))
  execFileSync('tar', ['-x', '--no-same-owner', '-C', dir], { input })
  const contents: FrozenContents = JSON.parse(
    readFileSync(join(clustersDir, `${name}.json`), 'utf8'),
  )
  for (const peer of readdirSync(dir).filter(entry => /^p\d$/.test(entry))) {
    for (const path of ['shoal.toml', 'disks.json'].map(file => join(dir, peer, file)))
      if (existsSync(path))
        writeFileSync(path, readFileSync(path, 'utf8').replaceAll(contents.dir, dir))
  }
  return contents
}
