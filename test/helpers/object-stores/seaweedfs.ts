// Runs SeaweedFS as a real S3 server on loopback. The program comes from conda-forge, through
// micromamba, and is kept in `.cache`.
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { findFreePorts } from '../../../src/clients/demo/free-port.ts'
import { systemRandom } from '../../../src/common/random.ts'
import { condaPrograms } from '../platforms/tools.ts'
import { until } from '../until.ts'
import { ObjectStore, s3Account } from './object-store.ts'

/** One server with its data in `dir`. */
export class SeaweedServer extends ObjectStore {
  async start(dir: string): Promise<void> {
    const weed = join(condaPrograms('seaweedfs', ['seaweedfs=4.18']), 'weed')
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
    this.launch(weed, ['server', `-dir=${dir}`, ...network, ...settings], { cwd: dir })
    // It answers before it can store an object.
    await until('a bucket', () => this.createBucket('probe').then(() => true))
    await until('the first object', () =>
      this.curl('probe/probe', '-f', '-X', 'PUT', '-d', 'x').then(() => true),
    )
  }
}
