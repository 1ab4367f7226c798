// The tests that every object store with object lock must pass: backups, verification and retention. An
// intruder with an admin token and the bucket's root credentials then destroys all that is possible, and a
// new cluster restores every byte. Both clusters run the commands of the guide.
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { Test } from 'uvu'
import * as assert from 'uvu/assert'
import { ApiClient } from '../../../src/api/client.ts'
import { sleep } from '../../../src/common/clock.ts'
import { exitCode } from '../../../src/common/exit-code.ts'
import { createVolume } from '../cluster/api.ts'
import { noise, Site } from '../cluster/site.ts'
import { failure } from '../fixtures/api-fixture.ts'
import { goldenKey } from '../fixtures/golden-backups.ts'
import { section } from '../guide.ts'
import { type ObjectStore, s3Account, s3AccountFile } from '../object-stores/object-store.ts'
import { until } from '../until.ts'

const [MiB, hourMs] = [2 ** 20, 3_600_000]

/** An object store with the bucket `locked`, the cluster that backs up to it, and the one that restores. */
export class ImmutableRig {
  readonly store: ObjectStore
  readonly old = new Site()
  readonly fresh = new Site()
  /** The content that `db0` had in each backup, by the name of its snapshot. */
  readonly contents = new Map<string, Buffer>()
  readonly #dir = mkdtempSync(join(tmpdir(), 'shoal-store-'))

  constructor(store: ObjectStore) {
    this.store = store
  }

  readonly file = (name: string) => join(this.#dir, name)

  /** Starts the clusters. The store must be running. */
  async up(): Promise<void> {
    for (const site of [this.old, this.fresh])
      await site.up('--peers', '1', '--disk-size', '256MiB', '--no-volume')
    await this.store.createBucket('locked', { hasLock: true })
    writeFileSync(this.file('key'), goldenKey)
    writeFileSync(this.file('account'), s3AccountFile)
  }

  async down(): Promise<void> {
    await Promise.all([this.old.down(), this.fresh.down(), this.store.stop()])
    rmSync(this.#dir, { recursive: true })
  }

  /** Returns the command that adds a target. */
  addTarget(name: string, place: string, flags: string): string {
    return `backup target add ${name} s3://${place} ${this.#access} ${flags}`
  }

  /** Runs the commands of Shoal in the `text` of a section of the guide, with `time` in place of its example. */
  async followGuide(site: Site, text: string, time = ''): Promise<void> {
    for (const line of text.match(/(?<=^(?: {4,}| +\$ )shoal ).+/gm)!) {
      const placed = line.replace(
        /BUCKET\/PREFIX --(new-)?key-file backup.key/,
        `locked/site ${this.#access}`,
      )
      await site.run(placed.replace('2030-01-31T14:00:00Z', time))
    }
  }

  get #access(): string {
    return `${this.store.flags} --credentials-file ${this.file('account')} --key-file ${this.file('key')}`
  }
}

/** Adds the tests to a suite, whose setup has called `rig.up`. */
export function addImmutableTests(test: Test, rig: ImmutableRig): void {
  test('locks grow with their chain, and retention deletes every version once they have ended', () =>
    checkRetention(rig))
  test('the guide leads to a verified, immutable backup', () => checkSetup(rig))
  test('after an intruder has destroyed all that is possible, a new cluster restores every byte', async () => {
    // The server's times may have whole seconds.
    await sleep(1_100)
    const before = new Date().toISOString()
    await sleep(1_100)
    await abuseToken(rig)
    await abuseCredentials(rig.store)
    await checkRestores(rig, before)
  })
}

const list = (site: Site, name: string) => site.api.call('backup.list', { params: { name } })

/** Returns the end of the lock of each part and manifest below a prefix of the bucket `locked`. */
async function lockEnds(store: ObjectStore, prefix: string): Promise<number[]> {
  const ends: number[] = []
  for (const { key, id } of await store.versions('locked')) {
    if (!new RegExp(`^${prefix}/(data|manifests)/`).test(key)) continue
    const xml = await store.curl(`locked/${key}?retention=&versionId=${id}`)
    ends.push(Date.parse(/COMPLIANCE.*<RetainUntilDate>([^<]+)/s.exec(xml)?.[1] ?? ''))
  }
  return ends
}

async function checkRetention(rig: ImmutableRig): Promise<void> {
  const { old, store } = rig
  await old.run(rig.addTarget('short', 'locked/short', '--immutable-for 8s'))
  await createVolume(old.api, 'brief', MiB)
  await old.write('brief', Buffer.alloc(MiB), 0, noise(1, MiB))
  await old.backUpAsScheduled(['brief'], 'short')
  const [firstEnd] = await lockEnds(store, 'short')
  await until('the end of the first lock', () => Date.now() > firstEnd!)
  await old.backUpAsScheduled(['brief'], 'short')
  const [full, increment] = await list(old, 'short')
  assert.is(increment!.sequence, 1)
  assert.equal(
    (await lockEnds(store, 'short')).map(endMs => endMs >= firstEnd! + 8_000),
    [true, true, true, true],
  )
  await old.run(
    'schedule add --volume brief --to short --every 2s --keep 2s --full-every 2s --confirm brief',
  )
  await until('the expiry', async () =>
    (await store.versions('locked')).every(one => !one.key.includes(full!.chain)),
  )
  await old.run('schedule remove short/brief')
  const codes = (await old.api.call('event.list')).map(one => one.code)
  assert.not(codes.includes('backup_retention_failed'))
}

async function checkSetup(rig: ImmutableRig): Promise<void> {
  const { old, contents } = rig
  const image = Buffer.alloc(8 * MiB)
  await createVolume(old.api, 'db0', image.length)
  await old.write('db0', image, 0, noise(0, 4 * MiB))
  await rig.followGuide(old, section('docs/operating/backups.md', 'Set up an immutable target'))
  await until('the pass', async () => {
    const { verifications } = await old.api.call('backup.status')
    return verifications.find(one => one.target === 'vault')!.finished_at !== null
  })
  const all = await list(old, 'vault')
  assert.ok(all.every(one => one.verified_at && Date.parse(one.locked_until!) > Date.now()))
  assert.ok(all.at(-1)!.tested_at)
  for (const { snapshot } of all) contents.set(snapshot, Buffer.from(image))
  for (const round of [1, 2]) {
    await old.write('db0', image, round * MiB, noise(round, 8192))
    contents.set(await old.backUp('db0', 'vault'), Buffer.from(image))
  }
  assert.match(await old.run('backup verify vault --every 7d'), /starting \d{4}-/)
  const tooRare = 'schedule add --volume db0 --to vault --every 2w --keep 8w --confirm db0'
  assert.match(await old.run(tooRare, exitCode.conflict), 'locks')
  const replace = rig.addTarget('vault', 'locked/site', '--replace')
  assert.match(await old.run(`${replace} --immutable-for 1h`, exitCode.conflict), 'locks')
  assert.match(await old.run(replace), 'immutable for 2w')
  assert.match(await old.run('backup verify vault'), /^vault\/db0@.* ok/)
}

async function abuseToken(rig: ImmutableRig): Promise<void> {
  const { old } = rig
  const { token } = await old.api.call('token.create', {
    body: { name: 'stolen', role: 'admin', ttl_ms: hourMs },
  })
  const { url, ca_file } = old.peer('p1')
  const intruder = new ApiClient({ url, token, ca: readFileSync(ca_file, 'utf8') })
  const place = { name: 'x', url: 's3://plain/x', endpoint: 'https://127.0.0.1:1', region: null }
  const theft = { ...place, ca: null, key: null, replace: false, ...s3Account }
  await failure(
    intruder.call('backup_target.add', { body: { ...theft, peer_credentials: true } }),
    'denied',
  )
  await intruder.call('backup.unschedule', { params: { volume: 'db0', target: 'vault' } })
  const everything = { body: { target: 'vault', volume: 'db0', snapshot: null, dry_run: false } }
  assert.match(
    (await failure(intruder.call('backup.delete', everything), 'refused')).message,
    'locked until',
  )
  await old.run(rig.addTarget('vault', 'locked/site', '--replace --immutable-for none'))
  assert.ok((await old.api.call('event.list')).some(one => one.code === 'backup_lock_reduced'))
  await intruder.call('named_schedule.release', { body: { volumes: ['db0'], dry_run: false } })
  await failure(intruder.call('backup.delete', everything), 'refused')
  const { reasons } = await old.api.call('status.show')
  assert.ok(reasons.some(one => one.code === 'protection_shortened' && one.severity === 'warn'))
  // Under another name, the bucket is no longer known to be immutable.
  await intruder.call('backup_target.remove', { params: { name: 'vault' } })
  await old.run(rig.addTarget('open', 'locked/site', '--immutable-for none'))
  await intruder.call('backup.delete', { body: { ...everything.body, target: 'open' } })
  assert.equal(await list(old, 'open'), [])
  await old.down()
}

async function abuseCredentials(store: ObjectStore): Promise<void> {
  const bypass = ['-H', 'x-amz-bypass-governance-retention: true']
  const overwrite = (key: string, text: string) =>
    store.curl(`locked/${key}`, '-X', 'PUT', '-H', 'content-type: text/plain', '-d', text)
  for (const [at, { key, id }] of (await store.versions('locked')).entries()) {
    if (!key.startsWith('site/')) continue
    await store.curl(`locked/${key}?versionId=${id}`, '-X', 'DELETE', ...bypass)
    if (!/\/(data|manifests|config)\//.test(key)) continue
    await overwrite(key, 'encrypted by the intruder')
    if (at % 2 === 0) await store.curl(`locked/${key}`, '-X', 'DELETE')
  }
  await overwrite('site/shoal-target.json', '{"format":1,"key_id":null}')
  assert.is(await store.curl('locked/site/shoal-target.json'), '{"format":1,"key_id":null}')
}

async function checkRestores(rig: ImmutableRig, before: string): Promise<void> {
  const { fresh, contents } = rig
  await rig.followGuide(
    fresh,
    section('docs/operating/restoring.md', 'Restore after an intrusion'),
    before,
  )
  await fresh.assertContent('db0', [...contents.values()].at(-1)!)
  await fresh.run(rig.addTarget('vault', 'locked/site', '--immutable-for 1h'))
  for (const target of ['past', 'vault']) {
    assert.equal(
      (await list(fresh, target)).map(one => one.snapshot),
      [...contents.keys()],
    )
    for (const [at, [snapshot, image]] of [...contents].entries()) {
      await fresh.restore(target, 'db0', snapshot, `${target}${at}`)
      await fresh.assertContent(`${target}${at}`, image)
    }
  }
  assert.match(await fresh.run('backup create past0 --to past', exitCode.conflict), 'read-only')
  const early = rig.addTarget('early', 'locked/site', '--as-of 2020-01-01T00:00:00Z')
  assert.match(await fresh.run(early, exitCode.notFound), 'had no backups')
  const late = rig.addTarget('late', 'locked/site', '--as-of 2999-01-01T00:00:00Z')
  assert.match(await fresh.run(late, exitCode.usage), 'in the future')
  assert.match(
    await fresh.run('backup verify past/db0 --restore', exitCode.notFound),
    'verify past/db0',
  )
}
