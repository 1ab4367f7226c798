// Runs SeaweedFS as a real S3 server on loopback. The program comes from conda-forge, through
// micromamba, and is kept in `.cache`.
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { systemRandom } from '../../src/common/random.ts'
import { packageRoot } from '../../src/common/version.ts'
import { findFreePorts } from '../../src/demo/free-port.ts'
import { tool } from './cluster/demo-cluster.ts'
import { until } from './until.ts'

const version = '4.18'
const prefix = join(packageRoot, `.cache/seaweedfs-${version}`)

/** The only account of the server. */
export const s3Account = { access_key_id: 'shoal-test', secret_access_key: 'only-for-this-test' }

/** One server with its data in `dir`. */
export class S3Server {
  port = 0
  #child: ChildProcess | undefined

  /** Starts the server, and creates a bucket. */
  async start(dir: string, bucket: string): Promise<void> {
    const weed = join(prefix, 'bin/weed')
    if (!existsSync(weed))
      await tool(
        'micromamba',
        'create',
        '-qy',
        '-p',
        prefix,
        '--override-channels',
        '-c',
        'conda-forge',
        `seaweedfs=${version}`,
      )
    mkdirSync(dir)
    const credentials = [
      { accessKey: s3Account.access_key_id, secretKey: s3Account.secret_access_key },
    ]
    const identities = [{ name: 'test', credentials, actions: ['Admin', 'Read', 'List', 'Write'] }]
    writeFileSync(join(dir, 's3.json'), JSON.stringify({ identities }))
    const names = ['s3', 'master', 'volume', 'filer'].flatMap(part => [
      `${part}.port`,
      `${part}.port.grpc`,
    ])
    const ports = await findFreePorts(names.length, systemRandom)
    this.port = ports[0]!
    const settings = [
      '-s3',
      '-s3.port.iceberg=0',
      '-master.telemetry=false',
      `-s3.config=${dir}/s3.json`,
      '-master.volumeSizeLimitMB=64',
      '-volume.max=32',
      '-volume.minFreeSpace=0',
    ]
    const network = [
      '-ip=127.0.0.1',
      '-ip.bind=127.0.0.1',
      ...names.map((name, at) => `-${name}=${ports[at]}`),
    ]
    this.#child = spawn(weed, ['server', `-dir=${dir}`, ...network, ...settings], {
      cwd: dir,
      stdio: 'ignore',
    })
    await until('the bucket', async () =>
      Boolean(await this.curl(bucket, '-X', 'PUT').then(() => true)),
    )
    await until('the first object', () =>
      this.curl(`${bucket}/probe`, '-X', 'PUT', '-d', 'x').then(() => true),
    )
  }

  /** Sends a signed request with curl, which is independent of Shoal's client. */
  curl(path: string, ...args: string[]): Promise<string> {
    const account = `${s3Account.access_key_id}:${s3Account.secret_access_key}`
    const signing = [
      '--aws-sigv4',
      'aws:amz:us-east-1:s3',
      '--user',
      account,
      '-H',
      'x-amz-content-sha256: UNSIGNED-PAYLOAD',
    ]
    return tool(
      'curl',
      '-fsS',
      '--noproxy',
      '*',
      ...signing,
      ...args,
      `http://127.0.0.1:${this.port}/${path}`,
    )
  }

  /** Lists the first 1,000 keys of a bucket. */
  async keys(bucket: string): Promise<string[]> {
    return (await this.curl(`${bucket}?list-type=2`)).match(/(?<=<Key>)[^<]+/g) ?? []
  }

  async stop(): Promise<void> {
    if (this.#child?.kill('SIGKILL')) await once(this.#child, 'exit')
  }
}
