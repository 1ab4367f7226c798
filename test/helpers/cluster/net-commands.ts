// Runs the CLI against the peers of a `NetCluster`, and waits for what they report.
import * as assert from 'uvu/assert'
import { peerPaths } from '../../../src/common/paths.ts'
import { s3Account } from '../object-stores/object-store.ts'
import { runShoal } from '../run-shoal.ts'
import { until } from '../until.ts'
import type { NetCluster } from './net-cluster.ts'

/** The operator of one cluster. Each method takes the name of the peer that it asks. */
export class NetCommands {
  readonly #net: NetCluster

  constructor(net: NetCluster) {
    this.#net = net
  }

  run(name: string, line: string) {
    const env = {
      SHOAL_SERVER: `unix:${peerPaths(this.#net.peer(name).dir).apiSocket}`,
      AWS_ACCESS_KEY_ID: s3Account.access_key_id,
      AWS_SECRET_ACCESS_KEY: s3Account.secret_access_key,
    }
    return runShoal(line.split(' '), { env })
  }

  async succeed(name: string, line: string): Promise<void> {
    const { code, stderr } = await this.run(name, line)
    assert.is(code, 0, stderr)
  }

  async voters(name: string): Promise<string> {
    return (await this.#net.peer(name).api.call('cluster.show')).voters.join()
  }

  /** `voters` matches their names, which are separated by commas. */
  untilVoters(name: string, voters: RegExp): Promise<void> {
    return until(`the voters ${voters} on ${name}`, async () =>
      voters.test(await this.voters(name)),
    )
  }

  /** `text` matches the JSON form of the status. */
  async untilStatus(name: string, text: RegExp): Promise<void> {
    let seen = ''
    await until(`${text} on ${name}`, async () => {
      seen = JSON.stringify(await this.#net.peer(name).api.call('status.show'))
      return text.test(seen)
    }).catch(error => assert.unreachable(`${error.message}: ${seen}`))
  }

  untilTieBreakerReady(name: string): Promise<void> {
    const show = () => this.#net.peer(name).api.call('tie_breaker.show')
    return until(`the tie-breaker on ${name}`, async () => (await show()).state === 'ready')
  }
}
