// Runs MinIO as a real S3 server with object lock, over HTTPS on loopback. The program comes from
// conda-forge, through micromamba, and is kept in `.cache`.
import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { findFreePorts } from '../../../src/clients/demo/free-port.ts'
import { systemRandom } from '../../../src/common/random.ts'
import { tool } from '../cluster/demo-cluster.ts'
import { condaPrograms } from '../platforms/tools.ts'
import { ObjectStore, s3Account } from './object-store.ts'

/** The domain below which the server accepts virtual-hosted addresses. No resolver knows it. */
export const minioDomain = 's3.test'

/** Returns the path of the program, which it downloads if necessary. */
export function installMinio(): string {
  return join(condaPrograms('minio', ['minio-server=2025.01.20.14.49.07']), 'minio')
}

/** One server. `s3Account` is its root user. */
export class MinioServer extends ObjectStore {
  /** `settings` are further variables of its environment. */
  async start(dir: string, settings: Record<string, string> = {}): Promise<void> {
    const program = installMinio()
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
      `--address=${this.host}:${this.port}`,
      `--certs-dir=${dir}`,
    ]
    this.launch(program, args, { env })
    await this.untilServing()
  }

  async #issueCertificate(dir: string): Promise<void> {
    const request = 'req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256'.split(' ')
    const caKey = join(dir, 'ca.key')
    const caFile = join(dir, 'ca.pem')
    this.caFile = caFile
    await tool('openssl', ...request, '-subj', '/CN=CA', '-keyout', caKey, '-out', caFile)
    const extensions = [
      `subjectAltName=IP:${this.host},DNS:*.${minioDomain}`,
      'basicConstraints=CA:FALSE',
    ]
    await tool(
      'openssl',
      ...[...request, '-subj', '/CN=s3', '-CA', caFile, '-CAkey', caKey],
      ...extensions.flatMap(one => ['-addext', one]),
      ...['-keyout', join(dir, 'private.key'), '-out', join(dir, 'public.crt')],
    )
  }
}
