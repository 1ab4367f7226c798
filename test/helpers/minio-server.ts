// Runs MinIO as a real S3 server with object lock, over HTTPS on loopback. The program comes from
// conda-forge, through micromamba, and is kept in `.cache`.
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { systemRandom } from '../../src/common/random.ts'
import { packageRoot } from '../../src/common/version.ts'
import { findFreePorts } from '../../src/demo/free-port.ts'
import { tool } from './cluster/demo-cluster.ts'
import { s3Account } from './s3-server.ts'
import { until } from './until.ts'

const version = '2025.01.20.14.49.07'
const prefix = join(packageRoot, `.cache/minio-${version}`)

/** The domain below which the server accepts virtual-hosted addresses. No resolver knows it. */
export const minioDomain = 's3.test'

/** One server. `s3Account` is its root user. */
export class MinioServer {
  port = 0
  /** The path of the certificate of its private CA. */
  caFile = ''
  #child: ChildProcess | undefined

  get endpoint(): string {
    return `https://127.0.0.1:${this.port}`
  }

  /** `settings` are further variables of its environment. */
  async start(dir: string, settings: Record<string, string> = {}): Promise<void> {
    const program = join(prefix, 'bin/minio')
    const channel = ['--override-channels', '-c', 'conda-forge']
    if (!existsSync(program))
      await tool('micromamba', 'create', '-qy', '-p', prefix, ...channel, `minio-server=${version}`)
    mkdirSync(join(dir, 'data'), { recursive: true })
    await this.#issueCertificate(dir)
    this.port = (await findFreePorts(1, systemRandom))[0]!
    const env = {
      HOME: dir,
      MINIO_ROOT_USER: s3Account.access_key_id,
      MINIO_ROOT_PASSWORD: s3Account.secret_access_key,
      MINIO_DOMAIN: minioDomain,
      MINIO_BROWSER: 'off',
      MINIO_UPDATE: 'off',
      ...settings,
    }
    const args = [
      'server',
      join(dir, 'data'),
      `--address=127.0.0.1:${this.port}`,
      `--certs-dir=${dir}`,
    ]
    this.#child = spawn(program, args, { env, stdio: 'ignore' })
    await until('the server', async () => (await this.curl('')).includes('ListAllMyBuckets'))
  }

  /** Sends a signed request with curl, which is independent of Shoal's client. It may be refused. */
  curl(path: string, ...args: string[]): Promise<string> {
    const account = `${s3Account.access_key_id}:${s3Account.secret_access_key}`
    const signing = ['--aws-sigv4', 'aws:amz:us-east-1:s3', '--user', account]
    const options = ['-sS', '--noproxy', '*', '--cacert', this.caFile, ...signing]
    const unsigned = ['-H', 'x-amz-content-sha256: UNSIGNED-PAYLOAD']
    return tool('curl', ...options, ...unsigned, ...args, `${this.endpoint}/${path}`)
  }

  /** Lists the first 1,000 versions and delete markers of a bucket. */
  async versions(bucket: string): Promise<{ key: string; id: string }[]> {
    const xml = await this.curl(`${bucket}?versions=`)
    const all = [...xml.matchAll(/<Key>([^<]+)<\/Key>.*?<VersionId>([^<]+)</gs)]
    return all.map(([, key, id]) => ({ key: key!, id: id! }))
  }

  async stop(): Promise<void> {
    if (this.#child?.kill('SIGKILL')) await once(this.#child, 'exit')
  }

  async #issueCertificate(dir: string): Promise<void> {
    const request = 'req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256'.split(' ')
    const caKey = join(dir, 'ca.key')
    this.caFile = join(dir, 'ca.pem')
    await tool('openssl', ...request, '-subj', '/CN=CA', '-keyout', caKey, '-out', this.caFile)
    const extensions = [
      `subjectAltName=IP:127.0.0.1,DNS:*.${minioDomain}`,
      'basicConstraints=CA:FALSE',
    ]
    await tool(
      'openssl',
      ...[...request, '-subj', '/CN=s3', '-CA', this.caFile, '-CAkey', caKey],
      ...extensions.flatMap(one => ['-addext', one]),
      ...['-keyout', join(dir, 'private.key'), '-out', join(dir, 'public.crt')],
    )
  }
}
