// Keeps every reference intact (docs/internals/cluster-state.md). A collection declares the references of its
// documents, and `recordReferences` those of the state machine's records to documents. The check runs inside
// each transaction, so no concurrent one can add a reference to what this one deletes.

import { ShoalError } from '../common/errors.ts'
import { mutant } from '../common/mutants.ts'
import type { Command, DocumentWrite } from '../data/command.ts'
import { documentReferences, referencesOf, withDocument } from '../data/documents.ts'
import type { Reference, Referent } from '../data/references.ts'
import { type ClusterState, type PeerRecord, policyName } from '../data/state.ts'
import { backupJobs, queueOfJob } from './backup-queue.ts'
import { projectLookup, projects } from './documents/projects.ts'
import { destinationNames, taskRecords } from './documents/tasks.ts'
import { volumeWithId } from './lookups.ts'
import { volumeById } from './sites.ts'

/**
 * Checks that the commands delete nothing that is referred to, refer to nothing that is missing, and give
 * no object a second owner.
 * @throws ShoalError `busy`, which names the holder; `not_found`.
 */
export async function checkReferences(read: () => Promise<ClusterState>, commands: Command[]) {
  if (mutant('ReferencesUnchecked')) return
  const writes = commands.flatMap(one => (one.type === 'write_documents' ? one.writes : []))
  if (!commands.some(mayDelete) && !writes.some(referencesOf)) return
  const before = await read()
  const deletions = commands.flatMap(one => deletedBy(before, one))
  const additions = writes.flatMap(one => addedBy(before, one))
  if (deletions.length + additions.length === 0) return
  const after = writes.reduce(withDocument, before)
  const created = commands.flatMap(createdBy)
  const isCreated = (referent: Referent) => created.some(one => isSame(one, referent))
  for (const deleted of deletions) {
    const held = isCreated(deleted) ? undefined : holdersOf(before, after, deleted)[0]
    if (held) throw heldError(before, held, 'is used by')
  }
  for (const added of additions) {
    if (!exists(after, added.to) && !isCreated(added.to))
      throw new ShoalError('not_found', `${titleOf(after, added.to)} does not exist`)
    const owner = added.owns && holdersOf(before, before, added.to).find(one => one.owns)
    if (owner) throw heldError(before, owner, 'belongs to')
  }
}

/** Returns the references to objects that do not exist. */
export function danglingReferences(state: ClusterState): Reference[] {
  return documentReferences(state).filter(one => !exists(state, one.to))
}

const deleting: Command['type'][] = ['delete_policy', 'delete_host', 'remove_backup_target']

/** Returns whether `deletedBy` can find anything for a command. It reads no state. */
export function mayDelete(command: Command): boolean {
  if (command.type !== 'write_documents') return deleting.includes(command.type)
  return command.writes.some(({ key, body }) => body === null && projects.nameIn(key) !== undefined)
}

/** Returns the objects that a command deletes, of the kinds that documents can refer to. */
export function deletedBy(state: ClusterState, command: Command): Referent[] {
  switch (command.type) {
    case 'delete_policy':
      return [
        { kind: 'policy', key: command.policy },
        { kind: 'policy name', key: policyName(state, command.policy) },
      ]
    case 'delete_host':
      return [{ kind: 'host', key: command.name }]
    case 'remove_backup_target':
      return [{ kind: 'backup target', key: command.name }]
    case 'write_documents':
      return command.writes.flatMap(({ key, body }) => {
        const name = body === null ? projects.nameIn(key) : undefined
        return name === undefined ? [] : [{ kind: 'project', key: name } as const]
      })
    default:
      return []
  }
}

function createdBy(command: Command): Referent[] {
  if (command.type === 'create_policy') return [{ kind: 'policy name', key: command.policy.name }]
  if (command.type === 'set_policy' && command.name)
    return [{ kind: 'policy name', key: command.name }]
  return []
}

/** Returns the references that a write adds. One that an earlier release has left dangling may stay. */
function addedBy(state: ClusterState, write: DocumentWrite): Reference[] {
  const { old = [], next = [] } = referencesOf(write)?.(state) ?? {}
  return next.filter(({ to }) => !old.some(one => isSame(one.to, to)))
}

/** Returns whether `state` has an object. */
export function exists(state: ClusterState, { kind, key }: Referent): boolean {
  switch (kind) {
    case 'policy':
      return state.policies.some(one => one.id === key)
    case 'policy name':
      return state.policies.some(one => one.name === key)
    case 'volume':
      return volumeWithId(state, key) !== undefined
    case 'backup target':
      return state.sites.targets.some(one => one.name === key)
    case 'project':
      return projects.get(state, key) !== undefined
    case 'host':
      return state.iscsi.hosts.some(one => one.name === key)
  }
}

/** `after` has the documents as the transaction leaves them. */
function holdersOf(before: ClusterState, after: ClusterState, referent: Referent): Reference[] {
  const all = [...documentReferences(after), ...(recordReferences[referent.kind]?.(before) ?? [])]
  return all.filter(one => isSame(one.to, referent))
}

/** The references of the state machine's records that it does not check itself, by what they refer to. */
const recordReferences: Partial<Record<Referent['kind'], (state: ClusterState) => Reference[]>> = {
  project: state => [
    ...tokenReferences(state),
    ...grantReferences(state),
    ...taskReferences(state),
  ],
  'backup target': state =>
    backupJobs(state)
      .filter(job => !job.current && queueOfJob(state, job).length > 0)
      .map(job => {
        const volume = volumeById(state, job.volume).name
        const next = `wait for it, or abandon it: shoal backup cancel ${volume}`
        const holder = () => ({ name: `a waiting backup of ${volume}`, next })
        return { to: { kind: 'backup target', key: job.target }, holder }
      }),
}

function tokenReferences(state: ClusterState): Reference[] {
  const projectOf = projectLookup(state)
  return state.api_tokens.flatMap(({ name, scope, expires_ms }) => {
    const project = scope && expires_ms > state.time_ms && projectOf(scope.prefix)
    const holder = () => ({
      name: `token ${name}`,
      why: 'it would keep its access to the volumes, without any limit',
      next: `revoke it first: shoal token revoke ${name}`,
    })
    return project ? [{ to: { kind: 'project', key: project.name }, holder } as const] : []
  })
}

/** A grant names the prefix, and would cover the volumes of a later project that has it. */
function grantReferences(state: ClusterState): Reference[] {
  const invitations = state.tokens.filter(
    one => one.used_by === null && one.expires_ms > state.time_ms,
  )
  return [...projects.all(state).values()].flatMap(({ name, prefix }) => {
    const isGranted = ({ grants }: Pick<PeerRecord, 'grants'>) =>
      grants?.some(({ scope }) => scope.type === 'prefix' && scope.prefix === prefix)
    const holders = [
      ...state.peers.filter(isGranted).map(peer => ({
        name: `a grant to ${peer.name}`,
        next: `withdraw the grant first: shoal peer set ${peer.name} --revoke --project ${name}`,
      })),
      ...invitations.filter(isGranted).map(() => ({
        name: 'the grant of a join token',
        next: 'revoke that token first: shoal cluster token --list',
      })),
    ]
    return holders.map(one => ({ to: { kind: 'project', key: name } as const, holder: () => one }))
  })
}

/** A task would write into a later project that has the prefix. */
function taskReferences(state: ClusterState): Reference[] {
  if (mutant('TaskOutlivesProject')) return []
  const projectOf = projectLookup(state)
  return [...taskRecords.all(state).values()].flatMap(record => {
    const { id, title } = record
    const holder = () => ({ name: title, next: `wait for it, or: shoal task cancel ${id}` })
    return destinationNames(record)
      .flatMap(name => projectOf(name) ?? [])
      .map(({ name }): Reference => ({ to: { kind: 'project', key: name }, holder }))
  })
}

function isSame(one: Referent, other: Referent): boolean {
  return one.kind === other.kind && one.key === other.key
}

function titleOf(state: ClusterState, { kind, key }: Referent): string {
  if (kind === 'policy') return `policy ${policyName(state, key)}`
  if (kind === 'volume') return volumeWithId(state, key)?.name ?? `volume ${key}`
  return `${kind === 'policy name' ? 'policy' : kind} ${key}`
}

function heldError(state: ClusterState, { to, holder }: Reference, verb: string): ShoalError {
  const { name, ...advice } = holder()
  return new ShoalError('busy', `${titleOf(state, to)} ${verb} ${name}`, advice)
}
