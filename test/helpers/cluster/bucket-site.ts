// A cluster with a real MinIO, for the tests and the benchmark that count requests and bytes.
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { goldenKey } from '../fixtures/golden-backups.ts'
import { CountingProxy } from '../object-stores/counting-proxy.ts'
import { MinioServer } from '../object-stores/minio.ts'
import { s3AccountFile } from '../object-stores/object-store.ts'
import { until } from '../until.ts'
import { Site } from './site.ts'

/** The cluster, its server, and a proxy between them. */
export class BucketSite extends Site {
  readonly store = new MinioServer()
  readonly proxy = new CountingProxy(this.store)

  async start(diskSize = '512MiB', peers = 1): Promise<void> {
    await this.up('--peers', `${peers}`, '--disk-size', diskSize, '--no-volume')
    await this.store.start(join(this.dir, 'minio'))
    await this.proxy.start()
    writeFileSync(join(this.dir, 'credentials'), s3AccountFile, { mode: 0o600 })
    writeFileSync(join(this.dir, 'key'), goldenKey, { mode: 0o600 })
  }

  async stop(): Promise<void> {
    this.proxy.stop()
    await this.store.stop()
    await this.down()
  }

  /** Adds an encrypted target. It is reached through the proxy, unless `flags` name another endpoint. */
  async addTarget(name: string, bucket = name, flags = `--endpoint ${this.proxy.endpoint}`) {
    const files = `--credentials-file ${this.dir}/credentials --key-file ${this.dir}/key`
    await this.run(`backup target add ${name} s3://${bucket}/shoal ${flags} ${files}`)
  }

  /** Rolls a volume back to one of its backups, and waits for the end. */
  async rollBack(target: string, volume: string, snapshot: string): Promise<void> {
    const source = { target, volume, snapshot }
    const body = { ...source, name: volume, rollback: true, policy: null, skip_damaged: false }
    await this.api.call('backup.restore', { body })
    await until('the rollback', async () => {
      const { restores } = await this.api.call('backup.status')
      if (restores.every(one => one.volume !== volume)) return true
      throw new Error(JSON.stringify(restores))
    })
  }
}
