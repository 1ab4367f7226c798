// Holds the limits of projects against requests that arrive at several peers at once (docs/decisions/0093).
// `ClusterPort` passes every proposal through it.
//
// A command that adds to a limited count first commits a claim. It may run if it fits together with all
// claims that precede its own in the log, and it releases its claim only after it has been applied. Every
// command therefore sees each earlier one, as a claim or by its effect. It waits only for earlier claims,
// so there is no deadlock. A project that lacks the room first purges deleted volumes, if that helps.

import { type Clock, sleep } from '../../../common/clock.ts'
import { ShoalError } from '../../../common/errors.ts'
import { mutant } from '../../../common/mutants.ts'
import type { Random } from '../../../common/random.ts'
import type { Admission, ClusterPort, ClusterPortInit } from '../../../data/cluster-port.ts'
import type { Command } from '../../../data/command.ts'
import { Collection } from '../../../data/documents.ts'
import type { ClusterState, RecycledVolume } from '../../../data/state.ts'
import { projectLookup, projects } from '../../../state/documents/projects.ts'
import { additionsOf, excessOf, isLimitedByProjects, sumCounts } from './limits.ts'
import type { ProjectCounts } from './records.ts'
import { volumesToPurge } from './room.ts'

/** What a running command will add. */
export interface Claim {
  /** By the name of the project. */
  added: Record<string, ProjectCounts>
  /** The cluster time after which it no longer counts, because its peer has failed. */
  expires_ms: number
}

/** By a random name. */
export const projectClaims = new Collection<Claim>('project-claim')

/** A claim outlasts the longest wait by more than a proposal can take. */
export const claimLifetimeMs = 120_000
const waitMs = 20_000
const pollMs = 20

/** Creates the admission for the proposals of one peer. */
export function projectAdmission(cluster: ClusterPort, init: ClusterPortInit): Admission {
  return new ProjectAdmission(cluster, init)
}

class ProjectAdmission implements Admission {
  readonly #cluster: ClusterPort
  readonly #clock: Clock
  readonly #random: Random

  constructor(cluster: ClusterPort, { clock, random }: ClusterPortInit) {
    this.#cluster = cluster
    this.#clock = clock
    this.#random = random
  }

  /**
   * Calls `propose` if the projects allow `command`.
   * @throws ShoalError `no_space` or `refused` at a limit; `busy` if another command holds the rest.
   */
  async admit<T>(command: Command, propose: () => Promise<T>): Promise<T> {
    if (!isLimitedByProjects(command)) return propose()
    const state = await this.#makeRoom(command)
    const added = checkProjects(state, command)
    if (Object.keys(added).length === 0) return propose()
    const name = this.#random.hex(8)
    const endMs = this.#clock.monotonicMs() + waitMs
    const expires_ms = (await this.#cluster.nowMs()) + claimLifetimeMs
    await this.#write(state, name, { added, expires_ms })
    let mayStillApply = false
    try {
      await this.#awaitRoom(name, command, endMs)
      return await propose().catch(thrown => {
        mayStillApply = !(thrown instanceof ShoalError) || isInDoubt(thrown)
        throw thrown
      })
    } finally {
      // A claim that is not released expires.
      if (!mayStillApply) await this.#release(name).catch(() => undefined)
    }
  }

  async #awaitRoom(name: string, command: Command, endMs: number): Promise<void> {
    while (this.#clock.monotonicMs() < endMs) {
      const [state, nowMs] = await Promise.all([this.#makeRoom(command), this.#cluster.nowMs()])
      // An earlier command may have been applied without having released its claim yet. Only its
      // effect, and never its claim, may therefore refuse this one.
      const added = checkProjects(state, command)
      const earlier = projectClaims.writtenBefore(state, name).filter(one => one.expires_ms > nowMs)
      if (mutant('ClaimsIgnored')) return
      const fits = Object.entries(added).every(([project, counts]) => {
        const pending = sumCounts(earlier.map(one => one.added[project] ?? {}))
        return excessOf(state, projects.get(state, project)!, counts, pending) === null
      })
      if (fits) return
      await sleep(pollMs)
    }
    throw new ShoalError('busy', 'other requests have claimed the remaining room of the project', {
      next: `retry; the claim of a peer that has failed ends after ${claimLifetimeMs / 1000} s`,
    })
  }

  /** Purges the deleted volumes without which `command` fits, and returns the state after that. */
  async #makeRoom(command: Command): Promise<ClusterState> {
    const state = await this.#cluster.state()
    if (fitsProjects(command, state)) return state
    const volumes = volumesToPurge(command, state, after => fitsProjects(command, after))
    for (const volume of volumes) await this.#purge(volume, projectLookup(state)(volume.name)!.name)
    return this.#cluster.state()
  }

  async #purge({ id, name, recycled }: RecycledVolume, project: string): Promise<void> {
    try {
      await this.#cluster.commit({
        type: 'purge_volume',
        volume: id,
        expected: recycled.deleted_ms,
      })
    } catch (thrown) {
      // A rejection means that another request has purged or restored it. The next check decides.
      if (thrown instanceof ShoalError && thrown.data?.code !== undefined) return
      throw thrown
    }
    await this.#cluster.commit({
      type: 'record_event',
      severity: 'info',
      code: 'volume_purged_early',
      subject: `project ${project}`,
      message: `the deleted volume ${name} was purged, because project ${project} needed its room`,
    })
  }

  async #release(name: string): Promise<void> {
    await this.#write(await this.#cluster.state(), name, undefined)
  }

  async #write(state: ClusterState, name: string, claim: Claim | undefined): Promise<void> {
    const writes = [projectClaims.write(state, name, claim)]
    await this.#cluster.commit({ type: 'write_documents', writes })
  }
}

/**
 * Checks a command against the projects as they are, and returns what it must claim.
 * @throws ShoalError `no_space` or `refused`.
 */
export function checkProjects(state: ClusterState, command: Command): Claim['added'] {
  const additions = [...additionsOf(state, command)]
  for (const [project, added] of additions) {
    const excess = excessOf(state, project, added)
    if (excess) throw excess
  }
  return Object.fromEntries(additions.map(([project, added]) => [project.name, added]))
}

/** A refusal for any other cause than room is not a matter of purging, and is thrown. */
function fitsProjects(command: Command, state: ClusterState): boolean {
  try {
    checkProjects(state, command)
    return true
  } catch (thrown) {
    if (thrown instanceof ShoalError && thrown.code === 'no_space') return false
    throw thrown
  }
}

function isInDoubt({ code }: ShoalError): boolean {
  return ['timeout', 'unavailable', 'unreachable', 'not_leader'].includes(code)
}
