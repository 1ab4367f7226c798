// Changes the grants of restricted clients, for `shoal peer set --grant` and `--revoke`.
import { ShoalError } from '../../../common/errors.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { ClusterState, GrantRecord, GrantScope } from '../../../data/state.ts'
import { type GrantNames, grantView, toGrants } from '../projects/grant-names.ts'
import { findPeer } from './peers.ts'

/** The access that a restricted client is to have to the named projects and volumes. */
export type Access = 'read_write' | 'read_only' | 'none'

/**
 * Sets the access of the restricted client `name`. That fences its attachments of the volumes to which it
 * then has less. Idempotent.
 * @throws ShoalError `not_found`; `conflict` if the peer is trusted, or if the grant of a project would
 *   still give it more access to a named volume.
 */
export async function setGrants(
  cluster: ClusterPort,
  name: string,
  names: GrantNames,
  access: Access,
): Promise<void> {
  await cluster.change(state => {
    const { id: peer, grants } = findPeer(state, name)
    const { add, remove } =
      access === 'none'
        ? { add: [], remove: withdrawnScopes(state, grants ?? [], names) }
        : { add: toGrants(state, names, access === 'read_only'), remove: [] }
    const changed = [...add.map(one => one.scope), ...remove]
    const isChanged = (prefix: string) =>
      changed.some(one => one.type === 'prefix' && one.prefix === prefix)
    for (const grant of grants ?? []) {
      const { scope, read_only } = grant
      const givesMore = access === 'none' || (access === 'read_only' && !read_only)
      if (scope.type !== 'prefix' || isChanged(scope.prefix) || !givesMore) continue
      const volume = names.volumes.find(one => one.startsWith(scope.prefix))
      if (volume === undefined) continue
      const project = grantView(state, grant)!.name
      throw new ShoalError('conflict', `${name} has ${volume} through the project ${project}`, {
        next: `withdraw that grant: shoal peer set ${name} --revoke --project ${project}`,
      })
    }
    return { type: 'change_grants', peer, add, remove }
  })
}

/**
 * Returns the scopes of the grants that `names` withdraws. A name is first matched with the grants,
 * because a granted volume may be in the recycle bin.
 */
function withdrawnScopes(
  state: ClusterState,
  grants: GrantRecord[],
  names: GrantNames,
): GrantScope[] {
  const shown = grants.map(grant => ({ scope: grant.scope, view: grantView(state, grant) }))
  return (['projects', 'volumes'] as const).flatMap(kinds =>
    names[kinds].flatMap(name => {
      const held = shown.filter(({ view }) => view?.name === name && `${view.kind}s` === kinds)
      const found =
        held.length > 0
          ? held
          : toGrants(state, { projects: [], volumes: [], [kinds]: [name] }, false)
      return found.map(one => one.scope)
    }),
  )
}
