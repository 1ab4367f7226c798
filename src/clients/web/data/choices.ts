// What the dialogs offer to choose from. The shell takes it from the cluster's status, or from the project
// of a limited token, which cannot read that status.
import { createContext } from 'preact'
import { useContext } from 'preact/hooks'
import type { Reply } from '../../../api/contract.ts'
import { defaults } from '../../../common/defaults.ts'
import { type Query, slowRefreshMs, useQuery, useSession } from './hooks.ts'

/** The objects that the session may name. */
export interface Choices {
  peers: { name: string; state: string }[]
  /** The names of the policies, with that of a new volume first. */
  policies: string[]
  /** The project of a limited token, unless that has only a prefix. */
  project?: Reply<'project.create'>
}

/** Provides the choices to all pages. */
export const ChoicesContext = createContext<Choices | null>(null)

/** Returns the choices. The shell renders no page before it has them. */
export function useChoices(): Choices {
  return useContext(ChoicesContext)!
}

/** Returns the choices in a cluster. `volume create` makes the default policy if there is none. */
export function choicesOf({ peers, capacity }: Reply<'status.show'>): Choices {
  const names = capacity.policies.map(policy => policy.name)
  const others = names.filter(name => name !== defaults.policyName)
  const lacksDefault = names.length > 0 && others.length === names.length
  return { peers, policies: lacksDefault ? names : [defaults.policyName, ...others] }
}

/** Keeps the choices of a limited token current. A suspended project has none. */
export function useOwnChoices(): Query<Choices> {
  const prefix = useSession().user.prefix!
  const projects = useQuery('project.list', {}, slowRefreshMs)
  const project = projects.data?.find(one => prefix.startsWith(one.prefix))
  const input = projects.data && !project?.suspended ? {} : null
  const peers = useQuery('peer.list', input, slowRefreshMs)
  const policies = useQuery('policy.list', input, slowRefreshMs)
  if (project?.suspended) return { data: { peers: [], policies: [], project }, error: null }
  const error = projects.error ?? peers.error ?? policies.error
  if (!peers.data || !policies.data) return { data: undefined, error }
  const permitted = project?.policies ?? policies.data.map(one => one.name)
  const preferred = project?.default_policy ?? permitted.filter(one => one === defaults.policyName)
  const names = [...new Set([preferred, permitted].flat())]
  const offered = names.length > 0 ? names : [defaults.policyName]
  return { data: { peers: peers.data, policies: offered, project }, error }
}

/** Returns the names of the backup targets that the session may use. */
export function useTargetNames(): string[] {
  const { isScoped } = useSession()
  const { project } = useChoices()
  const all = useQuery('backup_target.list', isScoped ? null : {}, slowRefreshMs).data
  return project?.targets ?? all?.map(one => one.name) ?? []
}
