// Implements the `shoal policy` operations. A policy defines how volumes are protected, and owns a
// table of PGs; this service creates both. Changes that can move data go through
// `PlacementService`.

import { isDeepStrictEqual } from 'node:util'
import { defaultMinInSync, defaultMinShards, defaults } from '../../../common/defaults.ts'
import { parseErasureCode } from '../../../common/erasure-code.ts'
import { ShoalError } from '../../../common/errors.ts'
import { copiesOfRule, parseClassRule } from '../../../common/media.ts'
import { checkName } from '../../../common/names.ts'
import { type PolicySettings, policySettings } from '../../../common/settings/policy.ts'
import { pickSettings } from '../../../common/settings/table.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { Command, NewPolicyRecord, PgMembers } from '../../../data/command.ts'
import {
  type ClusterState,
  type FailureDomain,
  type PolicyRecord,
  policyById,
  type Redundancy,
  usesPolicy,
} from '../../../data/state.ts'
import { type Commit, createdId } from '../../../data/transaction.ts'
import { nextBatch } from '../../../placement/index.ts'
import {
  recordedClass,
  storeClassRule,
  withClassRule,
} from '../../../state/documents/policy-classes.ts'
import { findPolicy } from '../../../state/lookups.ts'
import { effectivePolicyState } from '../blocked-io.ts'
import { findPeer } from '../membership/peers.ts'
import { checkZone } from '../membership/zones.ts'
import { refuseShortPolicy, rethrowPlacementError } from '../placement-errors.ts'
import { algorithmVersion, planState, tablesWithTargets, topologyOf } from '../placement-input.ts'
import { sweepAdvice } from '../sweeps.ts'
import { type PolicyView, type PresenceOf, policyView, volumesOf } from '../views.ts'
import { checkClassRule } from './class-rule.ts'
import { initialClassRule, initialRedundancy } from './default-policy.ts'
import { checkMinInSync } from './min-in-sync.ts'
import { allowedPgCount } from './pg-count.ts'
import { policyStore } from './settings.ts'
import { stretched } from './stretch.ts'

/** The most plans that one request makes for a new policy. */
const plansMax = 8

/** 4 MiB of 4 KiB blocks: one extent, the unit of placement. */
const blocksPerExtent = 1024

/** Parameters of `shoal policy create`. A null `pg_count` lets the count follow the disks. */
export interface NewPolicy extends Partial<PolicySettings> {
  name: string
  /** The number of replicas. If neither this nor `ec` is set, the default number. */
  copies: number | null
  /** The erasure code as `K+M`. */
  ec?: string | null | undefined
  /**
   * The fewest in-sync members that accept writes. Null selects `defaultMinInSync` or
   * `defaultMinShards`.
   */
  min_in_sync: number | null
  failure_domain: FailureDomain
  /** A class rule (src/common/media.ts). Its counts are the default of `copies`. */
  class: string | null
  pg_count: number | null
  max_per?: Partial<Record<FailureDomain, number>> | undefined
  /** Two zones, each of which gets half of the replicas. */
  stretch?: string[] | undefined
  labels?: string[] | undefined
  /** Where one replica should be kept: `peer:NAME` or `zone:NAME`. */
  localize?: string | null | undefined
  reads?: PolicyRecord['reads'] | undefined
  /** Create the policy even if there are fewer failure domains than a PG has members. */
  allow_short?: boolean | undefined
  dry_run?: boolean | undefined
}

/** The policy service. Methods that take a name throw `not_found` for an unknown policy. */
export class Policies {
  readonly #cluster: ClusterPort
  readonly #presenceOf: PresenceOf

  constructor(cluster: ClusterPort, presenceOf: PresenceOf) {
    this.#cluster = cluster
    this.#presenceOf = presenceOf
  }

  async list(): Promise<PolicyView[]> {
    const state = await this.#cluster.state()
    return state.policies.map(policy => this.#view(state, policy))
  }

  async show(name: string): Promise<PolicyView> {
    const state = await this.#cluster.state()
    return this.#view(state, findPolicy(state, name))
  }

  #view(state: ClusterState, policy: PolicyRecord): PolicyView {
    return policyView(state, policy, effectivePolicyState(state, policy, this.#presenceOf))
  }

  /**
   * Creates a policy and its first PG table. With `dry_run`, only returns what would be created. A
   * policy of that name is replaced if the cluster created it for itself and no volume uses it.
   * @throws ShoalError `exists` if the name is taken; `bad_request` if the parameters are invalid
   *   or the policy cannot be placed.
   */
  async create(wanted: NewPolicy): Promise<PolicyView> {
    return replanning(() =>
      this.#cluster.provided(
        state => prepareCreation(state, wanted),
        ({ base, shaped, replaces }) => this.#create(base, shaped, { replaces }),
      ),
    )
  }

  /**
   * Creates the default policy (default-policy.ts). Returns null if the cluster has a policy
   * already, or no disk in service.
   */
  async createDefault(): Promise<PolicyView | null> {
    const create = async () => {
      const state = await this.#cluster.state()
      const wanted = defaultPolicyOf(state)
      return wanted ? this.#create(state, wanted, { isAutomatic: true }) : null
    }
    return replanning(create).catch(thrown => {
      // Another request has just created it.
      if (thrown instanceof ShoalError && thrown.code === 'exists') return null
      throw thrown
    })
  }

  /**
   * Runs `work`, which creates a volume with the policy `wanted`, or with the default one. If this has to
   * create the default policy first and `work` then fails, it deletes that policy again.
   */
  async withDefault<T>(wanted: string | null, work: () => Promise<T>): Promise<T> {
    const isDefault = (wanted ?? defaults.policyName) === defaults.policyName
    const created = isDefault ? await this.createDefault() : null
    return work().catch(async thrown => {
      // Another request may have begun to use it.
      if (created) await this.delete(created.name).catch(() => undefined)
      throw thrown
    })
  }

  async #create(
    state: ClusterState,
    wanted: NewPolicy,
    { replaces, isAutomatic = false }: { replaces?: number | undefined; isAutomatic?: boolean },
  ): Promise<PolicyView> {
    const { name } = wanted
    const { record, rules, follows_disks, draft } = draftOf(state, wanted, draftId)
    // Plan before proposing, so that a policy that cannot be placed is never created.
    const plan = await planState(draft).catch(rethrowPlacementError)
    if (!wanted.allow_short) refuseShortPolicy(plan.warnings, draftId, record)
    const settings = pickSettings(policySettings, wanted)
    if (wanted.dry_run) {
      const view = policyView(draft, findPolicy(draft, name))
      return { ...view, settings: { ...view.settings, ...settings } }
    }
    const created = await this.#cluster.change(now => {
      requireSameTopology(state, now)
      return {
        writes: [
          ...(replaces === undefined ? [] : [{ type: 'delete_policy', policy: replaces } as const]),
          { type: 'create_policy', policy: record },
          ...completionOf(createdId, rules, follows_disks, isAutomatic),
          ...storeClassRule(now, createdId, wanted.class),
          ...policyStore.initialize(now, createdId, settings),
        ],
        reply: (commit: Commit) => commit.state,
      }
    })
    const { id } = findPolicy(created, name)
    const after = (await this.#place(id)) ?? created
    return this.#view(after, policyById(after, id))
  }

  /**
   * Changes the given settings, all or none.
   * @throws ShoalError `usage` for an invalid value.
   */
  async set(name: string, changes: Partial<PolicySettings>): Promise<PolicyView> {
    const wanted = pickSettings(policySettings, changes)
    return this.#cluster.change(state => ({
      writes: policyStore.change(state, findPolicy(state, name), wanted),
      reply: ({ state }) => this.#view(state, findPolicy(state, name)),
    }))
  }

  /**
   * Deletes a policy.
   * @throws ShoalError `busy` if a volume uses it, even one in the recycle bin.
   */
  async delete(name: string): Promise<void> {
    await this.#cluster.change(state => {
      const policy = findPolicy(state, name)
      refuseUsedPolicy(state, policy)
      return { type: 'delete_policy', policy: policy.id }
    })
  }

  /**
   * Commits the first PG table, unless the leader's reconciler has already done so. Returns the state
   * after that, or null if the policy has been deleted.
   */
  async #place(policy: number): Promise<ClusterState | null> {
    return this.#cluster.change(async state => {
      const exists = state.policies.some(one => one.id === policy)
      const reply = (commit: Commit) => (exists ? commit.state : null)
      const changes = exists ? await firstRows(state, policy) : []
      if (changes.length === 0) return { writes: [], reply }
      const basis = { expected_map_epoch: state.map_epoch, algorithm_version: algorithmVersion }
      return { writes: { type: 'set_pg_table', policy, ...basis, changes }, reply }
    })
  }
}

/** Returns the policy that `Policies.createDefault` would create, if any. */
export function defaultPolicyOf(state: ClusterState): NewPolicy | null {
  if (state.policies.length > 0) return null
  const redundancy = initialRedundancy(state)
  if (redundancy.copies === 0) return null
  const unset = { min_in_sync: null, pg_count: null }
  return { name: defaults.policyName, class: initialClassRule(state), ...redundancy, ...unset }
}

/**
 * Returns `state` as it would be after `Policies.create`, before the policy has a table.
 * @throws ShoalError `exists` if the name is taken; `bad_request` if the parameters are invalid.
 */
export function withNewPolicy(state: ClusterState, wanted: NewPolicy): ClusterState {
  const { base, shaped } = prepareCreation(state, wanted)
  const id = Math.max(0, ...state.policies.map(policy => policy.id)) + 1
  return draftOf(base, shaped, id).draft
}

/**
 * Returns `state` as it would be after `Policies.delete`.
 * @throws ShoalError as that method does.
 */
export function withoutPolicy(state: ClusterState, name: string): ClusterState {
  const policy = findPolicy(state, name)
  refuseUsedPolicy(state, policy)
  return { ...state, policies: state.policies.filter(one => one !== policy) }
}

/** Returns the state without the policy that the new one `replaces`, and the complete parameters. */
function prepareCreation(state: ClusterState, wanted: NewPolicy) {
  const name = checkName('policy', wanted.name)
  const taken = state.policies.find(policy => policy.name === name)
  const isUsed = state.volumes.some(volume => taken && usesPolicy(volume, taken.id))
  if (taken && (taken.id !== state.automatic_policy || isUsed)) {
    throw new ShoalError('exists', `policy ${name} already exists`, {
      next: `inspect it: shoal policy show ${name}`,
    })
  }
  const others = state.policies.filter(policy => policy !== taken)
  const rule = parseClassRule(wanted.class ?? 'any')
  const copies = wanted.copies ?? (wanted.ec == null ? copiesOfRule(rule) : null)
  const parsed = { ...wanted, class: rule, copies }
  const shaped = wanted.stretch ? stretched(state, parsed, wanted.stretch) : parsed
  return { base: { ...state, policies: others }, shaped, replaces: taken?.id }
}

/** Placing a policy is too slow for a transaction, so its commit checks what the plan was made for. */
function requireSameTopology(planned: ClusterState, now: ClusterState): void {
  if (isDeepStrictEqual([planned.peers, planned.disks], [now.peers, now.disks])) return
  throw new ShoalError('conflict', 'the disks kept changing while the policy was planned', {
    next: 'retry',
    data: { is_outdated: true },
  })
}

/** Runs `create` again if its plan has become outdated. */
async function replanning<T>(create: () => Promise<T>): Promise<T> {
  for (let attempt = 1; ; attempt++) {
    try {
      return await create()
    } catch (thrown) {
      const isOutdated = thrown instanceof ShoalError && thrown.data?.is_outdated
      if (!isOutdated || attempt === plansMax) throw thrown
    }
  }
}

/** Returns the parts of a new policy, and the state in which it has the ID `id`. */
function draftOf(state: ClusterState, wanted: NewPolicy, id: number) {
  const record = newRecord(state, wanted.name, wanted)
  const rules = rulesOf(state, wanted)
  const follows_disks = wanted.pg_count === null
  checkClassRule(wanted.class, { ...record, ...rules })
  const classed = withClassRule(state, id, wanted.class)
  const draft = withDraft(classed, record, { ...rules, id, follows_disks })
  return { record, rules, follows_disks, draft }
}

function refuseUsedPolicy(state: ClusterState, policy: PolicyRecord): void {
  const { name } = policy
  const used = volumesOf(state, policy.id).filter(volume => !volume.recycled)
  if (used.length > 0) {
    const first = used.find(volume => !volume.conversion) ?? used[0]!
    throw new ShoalError('busy', `policy ${name} is in use by volumes`, {
      why: used.map(volume => volume.name).join(', '),
      next: first.conversion
        ? `their policy is changing; ${sweepAdvice(state, first)}`
        : `move them first: shoal volume set ${first.name} --policy POLICY; ` +
          `or delete them: shoal volume delete ${first.name}`,
    })
  }
  const [deleted] = volumesOf(state, policy.id)
  if (deleted) {
    throw new ShoalError('busy', `policy ${name} is in use by volumes in the recycle bin`, {
      next: `wait until they expire, or purge each: shoal volume purge ${deleted.name}; to list them: shoal volume list --deleted`,
    })
  }
  const retained = state.volumes.find(one => one.policy === policy.id && one.state === 'retained')
  if (retained) {
    const clone = state.volumes.find(one => one.parent?.volume === retained.id)!
    throw new ShoalError('busy', `policy ${name} holds snapshots that clones depend on`, {
      why: `${clone.name} was cloned from the deleted volume ${retained.name}`,
      next: clone.recycled
        ? `it is in the recycle bin; wait until it expires, or: shoal volume purge ${clone.name}`
        : `shoal volume flatten ${clone.name}`,
    })
  }
}

/** Returns the commands for the rules and the automatic adjustments, which `create_policy` does not carry. */
function completionOf(
  policy: number,
  rules: Rules,
  follows_disks: boolean,
  isAutomatic: boolean,
): Command[] {
  const unchanged = { redundancy: null, min_in_sync: null, failure_domain: null, class: null }
  const commands: Command[] = []
  if (isAutomatic) commands.push({ type: 'set_automatic_policy', policy })
  if (hasRules(rules)) commands.push({ type: 'set_policy_placement', policy, ...unchanged, rules })
  if (follows_disks) commands.push({ type: 'set_policy_growth', policy, follows_disks })
  return commands
}

function redundancyOf({ copies, ec }: NewPolicy): Redundancy {
  if (ec == null) return { replicas: { copies: copies ?? defaults.copies } }
  if (copies === null) return { erasure: parseErasureCode(ec) }
  throw new ShoalError('bad_request', 'a policy has either replicas or an erasure code', {
    next: 'give only one of --replicas and --ec',
  })
}

function newRecord(state: ClusterState, name: string, wanted: NewPolicy): NewPolicyRecord {
  const redundancy = redundancyOf(wanted)
  const usual =
    'erasure' in redundancy
      ? defaultMinShards(redundancy.erasure)
      : defaultMinInSync(redundancy.replicas.copies, wanted.max_per)
  const min_in_sync = checkMinInSync(wanted.min_in_sync ?? usual, redundancy)
  const rules = { redundancy, rule: wanted.class, labels: wanted.labels ?? [] }
  return {
    name,
    redundancy,
    failure_domain: wanted.failure_domain,
    class: recordedClass(wanted.class),
    min_in_sync,
    reads: wanted.reads ?? 'lease',
    blocks_per_extent: blocksPerExtent,
    pg_count: wanted.pg_count ?? allowedPgCount(state, rules, 0),
    algorithm_version: algorithmVersion,
  }
}

/** Returns the rows of the PGs that have no members yet. Placing them moves no data. */
async function firstRows(state: ClusterState, policy: number): Promise<PgMembers[]> {
  const plan = await planState(state).catch(rethrowPlacementError)
  const now = tablesWithTargets(state, plan).filter(one => one.name === policy)
  const nothingMoves = { perDisk: 0, perPeer: 0, total: 0 }
  const { changes } = nextBatch(now, topologyOf(state), nothingMoves)
  const placed = new Set(now.flatMap(one => one.pgs.map(pg => pg.index)))
  return changes
    .filter(change => !placed.has(change.index))
    .map(({ index, members }) => ({ index, members: members.map(Number), leaving: [] }))
    .sort((a, b) => a.index - b.index)
}

/** ID of a policy that is only being planned. Real IDs start at 1. */
const draftId = 0

type Rules = Pick<PolicyRecord, 'max_per' | 'labels' | 'localize'>

function rulesOf(state: ClusterState, wanted: NewPolicy): Rules {
  const { max_per = {}, labels = [], localize } = wanted
  return {
    max_per,
    labels: [...new Set(labels)].sort(),
    localize: localize == null ? null : parseLocalize(state, localize),
  }
}

function hasRules({ max_per, labels, localize }: Rules): boolean {
  return Object.keys(max_per).length > 0 || labels.length > 0 || localize !== null
}

function withDraft(
  state: ClusterState,
  record: NewPolicyRecord,
  rules: Rules & Pick<PolicyRecord, 'id' | 'follows_disks'>,
): ClusterState {
  const limits = { iops_max: null, bandwidth_max: null }
  const draft = {
    ...record,
    ...rules,
    table_epoch: 0,
    limits,
    compresses: false,
    caches: false,
    pgs: [],
  }
  return { ...state, policies: [...state.policies, draft] }
}

/**
 * Parses the location that should hold one replica of every PG: `peer:NAME`, `zone:NAME` or `none`.
 * @throws ShoalError `not_found` for an unknown peer or zone; `bad_request` for any other text.
 */
export function parseLocalize(state: ClusterState, text: string): PolicyRecord['localize'] {
  if (text === 'none') return null
  // Only the first colon separates, because a zone name may contain colons.
  const [, kind, name] = /^(peer|zone):(.+)$/.exec(text) ?? []
  if (kind === 'peer' && name) return { peer: findPeer(state, name).id }
  if (kind === 'zone' && name) return { zone: checkZone(state, name) }
  throw new ShoalError('bad_request', `"${text}" is not a valid location`, {
    next: 'use peer:NAME, zone:NAME or none',
  })
}
