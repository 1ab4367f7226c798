// The class rules that a policy's record cannot hold: `flash`, and those with counts (src/common/media.ts).
// Only placement reads them, so they are documents, and the record of such a policy allows every class.
import { formatParts, partsOf } from '../../common/media.ts'
import type { Command } from '../../data/command.ts'
import { Collection, withDocument, writeCommands } from '../../data/documents.ts'
import { type ClusterState, type DiskClass, type PolicyRecord, width } from '../../data/state.ts'

/** The disk classes that each policy uses. The key is the policy's ID. */
const rules = new Collection<{ rule: string }>('policy-class').ownedBy('policy')

/**
 * Returns the class rule of a policy, or null if it may use every disk. A single count follows the
 * replicas.
 */
export function classRuleOf(state: ClusterState, policy: PolicyRecord): string | null {
  const rule = policy.class ?? rules.get(state, `${policy.id}`)?.rule ?? null
  const parts = partsOf(rule)
  return parts.length === 1 ? formatParts([{ ...parts[0]!, copies: width(policy) }]) : rule
}

/** Returns the `class` of the record of a policy that has this rule. */
export function recordedClass(rule: string | null): DiskClass | null {
  return rule === 'nvme' || rule === 'ssd' || rule === 'hdd' ? rule : null
}

/**
 * Returns the commands, if any, that give a policy the part of `rule` which its record cannot hold.
 * @throws ShoalError `unsupported` if the leader may be of a release that ignores it.
 */
export function storeClassRule(
  state: ClusterState,
  policy: number,
  rule: string | null,
): Command[] {
  return writeCommands(writesFor(state, policy, rule))
}

/** Returns `state` as it would be after `storeClassRule`, and throws like that. */
export function withClassRule(
  state: ClusterState,
  policy: number,
  rule: string | null,
): ClusterState {
  const [write] = writesFor(state, policy, rule)
  return write ? withDocument(state, write) : state
}

function writesFor(state: ClusterState, policy: number, rule: string | null) {
  const value = rule === null || recordedClass(rule) ? undefined : { rule }
  if (value?.rule === rules.get(state, `${policy}`)?.rule) return []
  return [rules.write(state, `${policy}`, value)]
}
