// What the real S3 servers of the long tests have in common. Each runs on loopback.
import { type ChildProcess, type SpawnOptions, spawn } from 'node:child_process'
import { once } from 'node:events'
import { tool } from '../cluster/demo-cluster.ts'
import { until } from '../until.ts'

/** The account that may do everything on each server. */
export const s3Account = { access_key_id: 'shoal-test', secret_access_key: 'only-for-this-test' }

/** `s3Account` in the format of `--credentials-file`. */
export const s3AccountFile = `[default]
aws_access_key_id = ${s3Account.access_key_id}
aws_secret_access_key = ${s3Account.secret_access_key}
`

/** A server and its processes. */
export abstract class ObjectStore {
  /** The address on which it listens. Only MinIO and rclone support another. */
  host = '127.0.0.1'
  port = 0
  /** The path of the certificate of its private CA, if it serves HTTPS. */
  caFile: string | null = null
  readonly #children: ChildProcess[] = []

  /** Starts the server with its data in `dir`, and waits until it accepts `s3Account`. */
  abstract start(dir: string): Promise<void>

  get endpoint(): string {
    return `${this.caFile ? 'https' : 'http'}://${this.host}:${this.port}`
  }

  /** The flags with which `shoal backup target add` reaches it. */
  get flags(): string {
    return `--endpoint ${this.endpoint}${this.caFile ? ` --endpoint-ca-file ${this.caFile}` : ''}`
  }

  /** Sends a signed request with curl, which is independent of Shoal's client. It may be refused. */
  curl(path: string, ...args: string[]): Promise<string> {
    const account = `${s3Account.access_key_id}:${s3Account.secret_access_key}`
    const signing = ['--aws-sigv4', 'aws:amz:us-east-1:s3', '--user', account]
    const trust = this.caFile ? ['--cacert', this.caFile] : []
    const options = ['-sS', '--noproxy', '*', ...trust, ...signing]
    const unsigned = ['-H', 'x-amz-content-sha256: UNSIGNED-PAYLOAD']
    return tool('curl', ...options, ...unsigned, ...args, `${this.endpoint}/${path}`)
  }

  /** Creates a bucket, and fails unless the server accepts the request. */
  async createBucket(name: string, { hasLock } = { hasLock: false }): Promise<void> {
    const lock = hasLock ? ['-H', 'x-amz-bucket-object-lock-enabled: true'] : []
    await this.curl(name, '-f', '-X', 'PUT', ...lock)
  }

  /** Lists the first 1,000 keys of a bucket. */
  async keys(bucket: string): Promise<string[]> {
    return (await this.curl(`${bucket}?list-type=2`, '-f')).match(/(?<=<Key>)[^<]+/g) ?? []
  }

  /** Lists the first 1,000 versions and delete markers of a bucket. */
  async versions(bucket: string): Promise<{ key: string; id: string }[]> {
    const xml = await this.curl(`${bucket}?versions=`, '-f')
    const all = [...xml.matchAll(/<Key>([^<]+)<\/Key>.*?<VersionId>([^<]+)</gs)]
    return all.map(([, key, id]) => ({ key: key!, id: id! }))
  }

  async stop(): Promise<void> {
    for (const child of this.#children.splice(0))
      if (child.kill('SIGKILL')) await once(child, 'exit')
  }

  /** Starts a process that `stop` kills. */
  protected launch(program: string, args: string[], options: SpawnOptions = {}): void {
    this.#children.push(spawn(program, args, { ...options, stdio: 'ignore' }))
  }

  protected untilServing(): Promise<void> {
    return until('the server', async () => (await this.curl('')).includes('ListAllMyBuckets'))
  }
}
