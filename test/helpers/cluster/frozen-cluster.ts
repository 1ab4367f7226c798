// Packs a stopped demo cluster into `test/golden/clusters`, and unpacks one for a test. An archive
// holds the peer directories with their disks. Its keys and secrets protect nothing.
import { execFileSync } from 'node:child_process'
import { createHash } from 'node:crypto'
import { mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { basename, join } from 'node:path'
import { constants, zstdCompressSync, zstdDecompressSync } from 'node:zlib'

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

/** Stores the cluster in `contents.dir`, without its logs, sockets and pid files. */
export function packCluster(name: string, contents: FrozenContents): void {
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
      writeFileSync(path, readFileSync(path, 'utf8').replaceAll(contents.dir, dir))
  }
  return contents
}
