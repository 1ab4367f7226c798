// Three healthy peers for a test file that injects no fault. The runner passes them from one such file
// to the next (scripts/testing/shared-cluster.ts). A file that runs by itself starts its own.
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import * as assert from 'uvu/assert'
import { sharedDirVariable } from '../../../scripts/testing/shared-cluster.ts'
import type { ApiClient } from '../../../src/api/client.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import type { CommandResult } from '../run-shoal.ts'
import { shoalPath } from '../run-shoal.ts'
import { until } from '../until.ts'
import { apiOf } from './api.ts'
import { askData, propose } from './data-socket.ts'
import { DemoCluster, type PeerInfo } from './demo-cluster.ts'

/** The owner of a claim that ends the holds of all volumes on a name. */
const noVolume = 2 ** 31

/**
 * Between `acquire` and `release`, the file has the cluster to itself. It finds three voters with a disk
 * of 512 MiB each, the policy "default", and no volume or token. IDs, counters, events and the history
 * continue from earlier files.
 */
export class SharedCluster {
  /** A directory for the files of this test. */
  readonly dir = mkdtempSync(join(tmpdir(), 'shoal-e2e-'))
  readonly #sharedDir = process.env[sharedDirVariable]
  readonly #demo = new DemoCluster(shoalPath, this.#sharedDir)
  #initial: ClusterState | undefined

  async acquire(): Promise<void> {
    await this.#demo.up('--no-volume')
    await this.#demo.waitForCluster('three voters', 'p1', cluster => cluster.may_fail === 1)
    this.#initial = await this.#state()
  }

  /** Resets the cluster. Throws if that fails, so that the file that is at fault reports it. */
  async release(): Promise<void> {
    rmSync(this.dir, { recursive: true })
    if (this.#sharedDir === undefined) return this.#demo.down()
    // If `acquire` has failed, so has the file, and the runner removes the cluster.
    if (!this.#initial) return
    await this.#deleteVolumes()
    await this.#restore(this.#initial)
    assert.equal(configurationOf(await this.#state()), configurationOf(this.#initial))
    await this.#demo.waitHealthy()
  }

  get peers(): readonly PeerInfo[] {
    return this.#demo.peers
  }

  peer(name: string): PeerInfo {
    return this.#demo.peer(name)
  }

  api(peer = 'p1'): ApiClient {
    return apiOf(this.peer(peer).server)
  }

  /** Runs a CLI command against one peer. */
  shoal(peer: string, ...args: string[]): Promise<CommandResult> {
    return this.#demo.shoal(peer, ...args)
  }

  /** Runs a CLI command with `--json` and returns the parsed output. Throws if it fails. */
  json<T>(peer: string, ...args: string[]): Promise<T> {
    return this.#demo.json(peer, ...args)
  }

  async #state(): Promise<ClusterState> {
    const { dir } = this.peer('p1')
    await askData(dir, 'state.barrier')
    return askData(dir, 'state.get')
  }

  async #deleteVolumes(): Promise<void> {
    const api = this.api()
    for (const { id, peer } of await api.call('export.list'))
      await this.api(peer).call('export.delete', { params: { id }, query: { force: true } })
    await until('the end of all attachments', async () =>
      (await this.#state()).volumes.every(volume => volume.attachments.length === 0),
    )
    // A clone is newer than its parent.
    const volumes = await api.call('volume.list', { query: { active: true, usage: false } })
    for (const { name } of volumes.toReversed())
      await api.call('volume.delete', { params: { name }, query: { purge: true } })
    await until('the purge of all volumes', async () => (await this.#state()).volumes.length === 0)
  }

  async #restore({ policies, settings }: ClusterState): Promise<void> {
    const [api, { dir }, state] = [this.api(), this.peer('p1'), await this.#state()]
    for (const { id, name } of state.policies)
      if (policies.every(one => one.id !== id))
        await api.call('policy.delete', { params: { name } })
    for (const { name } of await api.call('token.list'))
      await api.call('token.revoke', { params: { name } })
    for (const { claim } of state.held_names)
      await propose(dir, { type: 'reuse_name', claim: { ...claim, owner: noVolume } })
    await propose(dir, { type: 'set_settings', settings })
  }
}

/** Returns the parts of the state that a file must leave as it has found them. */
function configurationOf({ peers, disks, policies, volumes, held_names, settings }: ClusterState) {
  return {
    peers: peers.map(peer => peer.id),
    disks: disks.map(({ id, state, size_bytes }) => ({ id, state, size_bytes })),
    policies: policies.map(policy => ({ ...policy, pgs: policy.pgs.map(pg => pg.members) })),
    volumes,
    held_names,
    settings,
  }
}
