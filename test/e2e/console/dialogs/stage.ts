// The clusters and servers on which the dialogs act, and the steps that prepare their objects.
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import * as assert from 'uvu/assert'
import type { Body, Reply } from '../../../../src/api/contract.ts'
import type { EndpointName } from '../../../../src/api/endpoints.ts'
import { AlertReceivers } from '../../../helpers/alert-receivers.ts'
import { createPolicy, createVolume } from '../../../helpers/cluster/api.ts'
import { tool } from '../../../helpers/cluster/demo-cluster.ts'
import { noise, Site } from '../../../helpers/cluster/site.ts'
import { RcloneServer } from '../../../helpers/object-stores/rclone.ts'
import { ShareHost } from '../../../helpers/shares/share-host.ts'

export const MiB = 2 ** 20
export const dayMs = 86_400_000
/** The project of the customer. */
export const project = 'lab'

/** Owns all that the dialogs need. The parts that only a few of them need start on their first use. */
export class Stage {
  readonly near = new Site()
  readonly receivers = new AlertReceivers()
  /** The content of the file `imagePath`, which is in the format qcow2. */
  readonly image = noise(1, MiB)
  readonly imagePath = join(this.near.dir, 'disk.qcow2')
  #far: Site | undefined
  #host: ShareHost | undefined
  #s3: RcloneServer | undefined
  #addresses = 10
  #numbers = 0

  /** Starts `near`. With three peers, each has two disks. */
  async up(peers: 1 | 3): Promise<void> {
    process.env.SHOAL_API_REMOTE_PROVISIONING = 'true'
    await this.near.up(
      '--disk-size',
      '256MiB',
      '--peers',
      `${peers}`,
      '--disks',
      peers > 1 ? '2' : '1',
    )
    await this.receivers.listen()
    for (const name of ['second', 'third'])
      await createPolicy(this.near.api, name, { copies: peers, pg_count: 4 })
    for (const name of ['nas', 'nas2']) await this.target(name)
    await this.snapshot('debian', '12')
    await this.call('snapshot.create', { snapshots: ['debian@13'] })
    await this.snapshot('ubuntu', '26')
    const grants = { images: ['debian', 'ubuntu@26'], targets: ['nas', 'nas2'] }
    await this.call('project.create', { name: project, ...grants })
    for (const name of ['a', 'b']) await this.iscsiHost(`${project}-host-${name}`)
    const raw = join(this.near.dir, 'disk.raw')
    writeFileSync(raw, this.image)
    await tool('qemu-img', 'convert', '-O', 'qcow2', raw, this.imagePath)
  }

  async down(): Promise<void> {
    const others = [this.#far?.down(), this.#host?.down(), this.#s3?.stop()]
    await Promise.all([this.near.down(), this.receivers.close(), ...others])
  }

  /** Returns a second cluster, which `near` knows as the remote `far`. */
  async far(): Promise<Site> {
    if (this.#far) return this.#far
    this.#far = new Site()
    await this.#far.up('--peers', '1', '--disk-size', '256MiB')
    await createPolicy(this.#far.api, 'second', { copies: 1, pg_count: 4 })
    await this.near.addRemote(this.#far)
    return this.#far
  }

  /** Returns a cluster of one peer that has block devices and file servers. */
  async host(): Promise<ShareHost> {
    if (this.#host) return this.#host
    const environment = { ...process.env }
    this.#host = new ShareHost()
    await this.#host.up()
    await createPolicy(this.#host.api, 'second', { copies: 1, pg_count: 4 })
    await this.#host.api.call('project.create', { body: { name: project, prefix: null } })
    // The imitated devices are only for that cluster.
    process.env = environment
    return this.#host
  }

  /** Returns an S3 server with the bucket `backups`. */
  async s3(): Promise<RcloneServer> {
    if (this.#s3) return this.#s3
    this.#s3 = new RcloneServer()
    await this.#s3.start(join(this.near.dir, 's3'))
    await this.#s3.createBucket('backups')
    return this.#s3
  }

  /** Returns a number that no name contains yet. */
  newNumber(): number {
    return ++this.#numbers
  }

  /** Returns an unused floating address. */
  newAddress(): string {
    return `192.0.2.${this.#addresses++}/24`
  }

  /** Calls `near`, which fills in the fields that `body` lacks. `name` is the object in the path. */
  call<K extends EndpointName>(
    operation: K,
    body?: Partial<Body<K>>,
    name?: string,
  ): Promise<Reply<K>> {
    return this.near.api.call(operation, { body, params: { name, id: name } } as never)
  }

  volume(name: string) {
    return createVolume(this.near.api, name, MiB)
  }

  show(name: string) {
    return this.call('volume.show', undefined, name)
  }

  /** Creates a volume with one snapshot. */
  async snapshot(volume: string, name = 's'): Promise<void> {
    await this.volume(volume)
    await this.call('snapshot.create', { snapshots: [`${volume}@${name}`] })
  }

  /** Creates a clone of the snapshot `NAME-source@s`. */
  async clone(name: string, keep_ms?: number): Promise<void> {
    await this.snapshot(`${name}-source`)
    await this.call('volume.clone', { names: [name], keep_ms }, `${name}-source@s`)
  }

  /** Adds a directory as a backup target. */
  async target(name: string): Promise<void> {
    const dir = join(this.near.dir, name)
    mkdirSync(dir)
    await this.call('backup_target.add', { name, url: `file://${dir}`, encrypt: false })
  }

  /** Starts a backup of a new volume that takes minutes. */
  async slowBackup(volume: string): Promise<void> {
    await createVolume(this.near.api, volume, 8 * MiB)
    await this.near.write(volume, Buffer.alloc(8 * MiB), 0, noise(2, 8 * MiB))
    await this.call('backup.create', { volume, target: 'nas', limit: 4096 })
  }

  async iscsiHost(name: string): Promise<void> {
    await this.call('host.create', { name, initiators: [`iqn.2020-01.test:${name}`] })
  }

  /** Mirrors a new volume under its own name, and waits for the first point. */
  async mirror(name: string): Promise<void> {
    await this.far()
    await this.volume(name)
    await this.call('mirror.create', { name, volumes: [name], remote: 'far', every_ms: dayMs })
    await this.near.untilMirror(name, 'the first point', one => one.last_point)
  }

  /** Adds a disk to p1, and returns its ID. */
  async disk(name: string): Promise<number> {
    return (await this.call('disk.add', { path: this.pathFor(name), size: 128 * MiB })).id
  }

  pathFor(name: string): string {
    return join(this.near.peer('p1').dir, `${name}.img`)
  }

  /** Checks that `volume` is owed nothing which its schedules no longer provide. */
  async assertNothingOwed(volume: string): Promise<void> {
    const { released } = await this.call('named_schedule.release', {
      volumes: [volume],
      dry_run: true,
    })
    assert.equal(released, [])
  }
}
