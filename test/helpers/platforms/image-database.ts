// A PostgreSQL server whose file system is first an image file, and later the export of a volume.
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { chmodSync, mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { tool } from '../cluster/demo-cluster.ts'
import { programs } from '../services/two-servers.ts'
import { until } from '../until.ts'
import type { LoopDevice } from './loop-device.ts'

const asOwner = ['--reuid=postgres', '--regid=postgres', '--clear-groups']
/** Two rows of this size fill a page. */
export const documentBytes = 3840
const documentsPerStatement = 16_384

/** The server, its mount and its folder. It needs root. */
export class ImageDatabase {
  readonly dir = mkdtempSync(join(tmpdir(), 'shoal-database-'))
  readonly mount = join(this.dir, 'mnt')
  readonly imageFile = join(this.dir, 'image')
  readonly connection = ['-h', this.dir, '-U', 'postgres']
  #server: ChildProcess | undefined
  #device: LoopDevice | undefined

  /** Creates the image, mounts it, and starts an empty database on it. */
  async create(sizeBytes: number): Promise<void> {
    chmodSync(this.dir, 0o777)
    mkdirSync(this.mount)
    await tool('truncate', '-s', `${sizeBytes}`, this.imageFile)
    await tool('mkfs.ext4', '-q', '-b', '4096', '-E', 'lazy_itable_init=0', this.imageFile)
    await tool('mount', '-o', 'loop', this.imageFile, this.mount)
    chmodSync(this.mount, 0o777)
    const data = join(this.mount, 'data')
    await tool('setpriv', ...asOwner, `${programs}/initdb`, '-kN', '-A', 'trust', data)
    await this.#start()
  }

  /** Creates the table `documents` with about `bytes` that a backup cannot compress. */
  async addDocuments(bytes: number): Promise<void> {
    await this.sql(`create table documents (id int primary key, body bytea);
      alter table documents alter body set storage plain`)
    const count = bytes / 4096
    for (let first = 1; first <= count; first += documentsPerStatement) {
      const last = Math.min(first + documentsPerStatement - 1, count)
      await this.sql(`insert into documents
        select id, pg_read_binary_file('/dev/urandom', 0, ${documentBytes})
        from generate_series(${first}, ${last}) id`)
    }
  }

  /** Mounts a device that has been started, and starts the database on it. `stop` removes the device. */
  async startOn(device: LoopDevice): Promise<void> {
    this.#device = device
    await tool('mount', device.path, this.mount)
    await this.#start()
  }

  async sql(query: string): Promise<string> {
    return (await tool(`${programs}/psql`, ...this.connection, '-XAtqc', query)).trim()
  }

  /** Stops the database, cleanly with SIGINT, and unmounts its file system. */
  async stop(signal: 'SIGINT' | 'SIGQUIT'): Promise<void> {
    const server = this.#server
    if (server?.exitCode === null && server.kill(signal)) await once(server, 'exit')
    await until('the unmount', async () => {
      await tool('sh', '-c', `! mountpoint -q ${this.mount} || umount ${this.mount}`)
      return true
    })
    await this.#device?.remove()
    this.#device = undefined
  }

  /** Deletes the folder. Call `stop` first. */
  remove(): void {
    rmSync(this.dir, { recursive: true })
  }

  async #start(): Promise<void> {
    // Otherwise a recovery opens and syncs every file.
    const settings = ['listen_addresses=', 'recovery_init_sync_method=syncfs', 'max_wal_size=64MB']
    const options = ['-k', this.dir, ...settings.flatMap(one => ['-c', one])]
    const command = [`${programs}/postgres`, '-D', join(this.mount, 'data'), ...options]
    this.#server = spawn('setpriv', [...asOwner, ...command], { stdio: 'ignore' })
    await until('the database', async () => (await this.sql('select 1')) === '1')
  }
}
