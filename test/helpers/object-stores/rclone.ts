// Runs `rclone serve s3` from conda-forge. It accepts requests about object lock, and has none.
import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { findFreePorts } from '../../../src/clients/demo/free-port.ts'
import { systemRandom } from '../../../src/common/random.ts'
import { condaPrograms } from '../platforms/tools.ts'
import { ObjectStore, s3Account } from './object-store.ts'

/** Returns the path of the program, which it downloads if necessary. */
export function installRclone(): string {
  return join(condaPrograms('rclone', ['rclone=1.73.3']), 'rclone')
}

/** One server, whose buckets are directories. */
export class RcloneServer extends ObjectStore {
  async start(dir: string): Promise<void> {
    const program = installRclone()
    mkdirSync(dir)
    this.port = (await findFreePorts(1, systemRandom))[0]!
    const account = `--auth-key=${s3Account.access_key_id},${s3Account.secret_access_key}`
    const options = [`--addr=${this.host}:${this.port}`, account, '--config=/dev/null']
    this.launch(program, ['serve', 's3', dir, ...options])
    await this.untilServing()
  }
}
