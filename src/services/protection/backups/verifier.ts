// Reads backups back and records the result: one at the operator's request, or all of a target as a
// periodic job. The job records its position in the cluster state, from which any voter can resume.

import type { Static } from 'typebox'
import { sleep } from '../../../common/clock.ts'
import { timeStamp } from '../../../common/names.ts'
import { whileTicking } from '../../../common/ticking.ts'
import type { Command, VerifyStep } from '../../../data/command.ts'
import type { ClusterState, VerifyJobRecord, VerifySchedule } from '../../../data/state.ts'
import { verifyDueMs, verifyJobId, volumeById } from '../../../state/sites.ts'
import type { Attempt, Job } from '../../tasks/job.ts'
import type { SiteContext } from '../jobs/job.ts'
import type { Archive, Link } from './format/archive.ts'
import { isConfirmed } from './format/catalog.ts'
import { type BackupId, fullName, type Part, type Position, partPrefix } from './format/layout.ts'
import { pipelined } from './format/pipeline.ts'
import { clip, mergeRanges, type Range } from './format/ranges.ts'
import { DamageLog, lacksImage } from './history/damage.ts'
import { schedulesIn } from './history/expiry.ts'
import { FindingLog } from './history/findings.ts'
import { FormerChains } from './history/history.ts'
import { refuseMissing } from './history/missing.ts'
import type { TestRestores } from './restoring/test-restores.ts'
import { markDefault } from './targets/default-verification.ts'
import type { VerifySchema } from './targets/schemas.ts'
import { findTarget } from './targets/target-records.ts'
import type { Targets } from './targets/targets.ts'
import { VerifyTasks } from './verify-task.ts'

const checkpointMs = 10_000
/** The number of parts that a verification reads at once. */
const parallelParts = 3
/** The position of a pass that has read and restored everything. */
const endPosition = 'end'

/** The result of reading the objects of one backup, without those before it in its chain. */
export type VerifyView = Static<typeof VerifySchema>

/** The backups of a chain, and the texts of their notes by their sequence. */
interface Listing {
  links: Link[]
  inherited: Link[]
  notes: Map<number, string[]>
}

/** How the parts of a backup are read. */
interface Reading {
  signal: AbortSignal
  /** The key of the last part that an earlier attempt has read. */
  position: string
  /** Called after each part, once any damage in it has been recorded. */
  afterPart?: (part: Part) => Promise<void>
}

function verifyStep(target: string, change: VerifyStep): Command {
  return { type: 'change_verification', target, change }
}

/** Returns a step of the pass that began with `job`, or none if another peer has finished that pass. */
function withinPass(state: ClusterState, job: VerifyJobRecord, change: VerifyStep): Command[] {
  const now = state.sites.verifications.find(one => one.target === job.target)
  return now?.finished_ms === job.finished_ms ? [verifyStep(job.target, change)] : []
}

/** Plans and runs the verifications. */
export class Verifier {
  readonly tasks: VerifyTasks
  readonly #context: SiteContext
  readonly #targets: Targets
  readonly #tests: TestRestores

  constructor(context: SiteContext, targets: Targets, tests: TestRestores) {
    this.#context = context
    this.#targets = targets
    this.#tests = tests
    this.tasks = new VerifyTasks(context)
  }

  /** Sets or removes the periodic verification of a target. @throws ShoalError `not_found`. */
  async schedule(target: string, schedule: VerifySchedule | null): Promise<void> {
    await this.#context.cluster.change(state => {
      findTarget(state, target)
      return [verifyStep(target, { step: 'schedule', schedule }), markDefault(state, target, false)]
    })
  }

  /**
   * Reads and checks every object of some backups of one volume, and drops the findings that no longer hold.
   * Those of one chain share its listings.
   */
  verify(
    archive: Archive,
    ids: BackupId[],
    prefix: string | null,
    request: AbortSignal,
  ): Promise<{ task: string | null; views: VerifyView[] }> {
    const last = ids.at(-1)!
    const progress = { message: 'reading', done: 0, total: 0, unit: 'bytes' as const }
    const afterPart = async ({ bytes }: Part) => {
      progress.done = Math.min(progress.done + bytes, progress.total)
    }
    const subject = { target: archive.name, volume: last.volume, prefix, progress }
    return this.tasks.run(subject, request, async signal => {
      await new FindingLog(this.#context.cluster, archive.name).recheck(archive, last.volume)
      const listings = new Map<BackupId, Listing>()
      for (const chain of Map.groupBy(ids, id => `${id.volume}/${id.chain}`).values()) {
        signal.throwIfAborted()
        const end = chain.at(-1)!
        const shared = await this.#list(archive, end, Math.min(...chain.map(id => id.sequence)))
        for (const id of chain) {
          const manifest = shared.links[id.sequence]?.manifest
          if (id === end || manifest?.snapshot === id.snapshot) listings.set(id, shared)
          progress.total += manifest?.stored_bytes ?? 0
        }
      }
      const views: VerifyView[] = []
      for (const id of ids) {
        const listing = listings.get(id) ?? (await this.#list(archive, id, id.sequence))
        const reading = { signal, position: '', afterPart }
        views.push(await this.#verifyListed(archive, id, listing, reading))
      }
      return views
    })
  }

  /** Lists a chain up to `end` with its notes, and records its gaps. `rereadFrom` is as for `Archive.chain`. */
  async #list(archive: Archive, end: BackupId, rereadFrom: number): Promise<Listing> {
    const chain = await archive.chain(end, rereadFrom)
    await new DamageLog(this.#context.cluster, archive).addGaps(end, chain)
    return { links: chain.links, inherited: chain.inherited, notes: await archive.notesOf(end) }
  }

  async #verifyListed(
    archive: Archive,
    id: BackupId,
    listing: Listing,
    reading: Reading,
  ): Promise<VerifyView> {
    const link = listing.links[id.sequence]!
    const { isIntact, damaged } = await this.#read(archive, id, listing, reading)
    const changed = damaged.length > 0 ? (await archive.changes(link)).ranges : []
    const lost = mergeRanges(damaged.flatMap(range => clip(changed, range)))
    const bases = [...listing.inherited, ...listing.links.slice(0, id.sequence)]
    const hasImage = id.sequence > 0 || (await this.#readImage(archive, listing, reading))
    return {
      name: fullName(archive.name, id),
      ok: isIntact,
      bytes: link.parts.reduce((sum, part) => sum + part.bytes, 0),
      manifest_ok: link.manifest !== null,
      base_listed: hasImage && bases.every(one => one.manifest && one.gaps.length === 0),
      damaged: lost.map(([offset, length]) => ({ offset, length })),
    }
  }

  /** Reads the backups of the image on which a chain builds, and returns whether they are intact. */
  async #readImage(archive: Archive, { inherited }: Listing, reading: Reading): Promise<boolean> {
    let isIntact = true
    for (const own of Map.groupBy(inherited, ({ at }) => `${at.volume}/${at.chain}`).values()) {
      if (!own.at(-1)!.manifest) return false
      const listing = { links: own, inherited: [], notes: await archive.notesOf(own[0]!.at) }
      for (const { at } of own)
        isIntact &&= (await this.#read(archive, at, listing, reading)).isIntact
    }
    return isIntact
  }

  jobs(state: ClusterState): Job[] {
    const { sites } = state
    const planned = sites.verifications.filter(job => verifyDueMs(state, job) < Infinity)
    return planned.map(job => ({
      id: verifyJobId(job.target),
      kind: 'verify',
      destination: job.target,
      dueMs: verifyDueMs(state, job),
      version: JSON.stringify([job.schedule, sites.targets.find(one => one.name === job.target)]),
      status: job.status,
      report: status => verifyStep(job.target, { step: 'report', status }),
      run: attempt => this.#pass(job, attempt),
    }))
  }

  async #pass(job: VerifyJobRecord, attempt: Attempt): Promise<void> {
    const { cluster } = this.#context
    const archive = await this.#targets.open(job.target)
    const reading = { signal: attempt.signal, position: job.position }
    let recorded = job.position
    const checkpoint = async () => {
      const { position } = reading
      if (position === recorded || attempt.signal.aborted) return
      await cluster.change(now => withinPass(now, job, { step: 'advance', position }))
      recorded = position
      attempt.hasAdvanced = true
    }
    await whileTicking(checkpointMs, checkpoint, async () => {
      if (reading.position === endPosition) return
      await this.#readAll(archive, job.schedule.limit, reading, attempt)
      if (job.schedule.restores) await this.#restoreAll(job.target, reading)
      reading.position = endPosition
    }).finally(() => checkpoint().catch(() => undefined))
    await new DamageLog(cluster, archive).forgetDeleted()
    await new FindingLog(cluster, job.target).recheck(archive, null)
    // The pass keeps failing, and so raises an alert, until each scheduled volume has a backup again.
    const state = await cluster.state()
    const schedulesOf = schedulesIn(state)
    const jobs = state.sites.backups.filter(
      one => one.target === job.target && schedulesOf(one).length > 0,
    )
    for (const { volume } of jobs)
      await new FormerChains(cluster, archive).check(volumeById(state, volume))
    await refuseMissing(state, jobs, archive, cluster)
    attempt.signal.throwIfAborted()
    await cluster.change(now => withinPass(now, job, { step: 'finish' }))
  }

  /** Reads the parts in the order of their keys, at `limit` bytes per second, and moves the position. */
  async #readAll(archive: Archive, limit: number, reading: Reading, attempt: Attempt) {
    const { clock } = this.#context
    const all = await archive.backups(null)
    const isRead = (at: Position) => endKey(at) <= reading.position
    const sizes = all.map(one => one.manifest?.stored_bytes ?? 0)
    const total = sizes.reduce((sum, bytes) => sum + bytes, 0)
    let done = sizes.reduce((sum, bytes, at) => sum + (isRead(all[at]!) ? bytes : 0), 0)
    attempt.progress = () => [Math.min(done, total), total]
    let startedMs = clock.monotonicMs()
    const afterPart = async (part: Part) => {
      reading.position = part.key
      done += part.bytes
      const waitMs = startedMs + (part.bytes / limit) * 1_000 - clock.monotonicMs()
      await sleep(Math.max(waitMs, 0), attempt.signal)
      startedMs = clock.monotonicMs()
    }
    // A forged end of a chain must not take the place of the backups before it.
    const chains = [...Map.groupBy(all, one => `${one.volume}/${one.chain}`).values()]
    const ends = chains.flatMap(ids => [ids.findLast(isConfirmed) ?? ids.at(-1)!, ids.at(-1)!])
    for (const last of ends) {
      // An object that an intruder has archived must not end the pass.
      if (isRead(last) || last.doubt === 'withheld') continue
      const listing = await this.#list(archive, last, 0)
      for (const link of listing.links) {
        const at = { ...last, sequence: link.sequence }
        if (isRead(at)) continue
        await this.#read(archive, at, listing, { ...reading, afterPart })
        reading.position = endKey(at)
      }
    }
  }

  /**
   * Tests the restore of each volume in a target. The positions at which it saves its progress sort
   * after the keys of all parts.
   */
  async #restoreAll(target: string, reading: Reading): Promise<void> {
    const { backups } = (await this.#context.cluster.state()).sites
    const volumes = backups.filter(job => job.target === target).map(job => job.volume)
    for (const volume of volumes.sort((one, other) => one - other)) {
      const position = `restores/${String(volume).padStart(20, '0')}`
      if (position <= reading.position) continue
      await this.#tests.runIfPossible(target, volume, reading.signal)
      reading.position = position
    }
  }

  /** Reads the parts of one backup, and records the result. `damaged` are the ranges of the lost parts. */
  async #read(
    archive: Archive,
    at: Position,
    listing: Listing,
    reading: Reading,
  ): Promise<{ isIntact: boolean; damaged: Range[] }> {
    const { cluster } = this.#context
    const log = new DamageLog(cluster, archive)
    const link = listing.links[at.sequence]!
    const notes = listing.notes.get(at.sequence) ?? []
    const parts = link.parts.filter(part => part.key > reading.position)
    const damaged = [...link.gaps]
    const verify = (part: Part) => archive.parts.verify(link.identity!, part, reading.signal)
    for await (const [part, passed] of pipelined(parts, parallelParts, verify)) {
      if (!passed) {
        if (damaged.length === 0) await log.add(at)
        damaged.push([part.start, part.end - part.start])
      }
      await reading.afterPart?.(part)
    }
    for (const extra of link.extras)
      await archive.parts.checkExtra(link.identity!, extra, reading.signal)
    const wasDamaged = await log.isKnown(at, notes)
    const mayHaveSkippedDamage = parts.length < link.parts.length && wasDamaged
    const isBaseless = at.sequence === 0 && lacksImage(listing)
    if (!link.manifest || isBaseless || damaged.length > 0 || mayHaveSkippedDamage)
      return { isIntact: false, damaged }
    if (wasDamaged) await log.clear(at)
    // The credentials may only permit reading.
    await archive.notes
      .stamp(at, 'verified', timeStamp(await cluster.nowMs()), notes)
      .catch(() => undefined)
    return { isIntact: !wasDamaged || !(await log.has(at)), damaged }
  }
}

/** Returns a text that sorts after the keys of a backup's parts, and before those of the next one. */
function endKey(at: Position): string {
  return `${partPrefix(at)}~`
}
