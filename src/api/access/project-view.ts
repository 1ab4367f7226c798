// What a token with a prefix sees of the objects that all projects share (docs/internals/access.md). Every
// reply passes through `withProjectView`. The views of peers and of space list the fields that they keep,
// so a new field stays hidden until it is listed here.
import { defaults } from '../../common/defaults.ts'
import { type ClusterState, isActive, policyName } from '../../data/state.ts'
import { projectOfToken } from '../../state/documents/projects.ts'
import { unknownPolicy, volumeWithId } from '../../state/lookups.ts'
import type { Reply } from '../contract.ts'
import type { Route } from '../route.ts'
import type { Services } from '../services.ts'
import { hideForeignRelatives } from './scope-leaks.ts'

/** The token for which a reply is made. */
interface Viewer {
  services: Services
  state: ClusterState
  prefix: string
}

type Peer = Reply<'peer.show'>
type Policy = Reply<'policy.list'>[number]
type Capacity = Reply<'capacity.show'>
type PolicySpace = Capacity['policies'][number]
type View<R> = (reply: R, viewer: Viewer) => R | Promise<R>

type Shared = 'peer.list' | 'peer.show' | 'policy.list' | 'policy.show' | 'capacity.show'

/** The operations whose replies describe the cluster. All others select the caller's objects by name. */
const views: { [Name in Shared]: View<Reply<Name>> } = {
  'peer.list': peers => peers.map(peerView),
  'peer.show': peerView,
  'policy.list': (policies, viewer) =>
    policies.filter(one => seesPolicy(viewer, one.name)).map(one => policyView(one, viewer)),
  'policy.show': shownPolicyView,
  'capacity.show': capacityView,
}

/** Returns a route whose reply is limited to what the caller's project may see. */
export function withProjectView(operation: string, route: Route): Route {
  const view = (views as unknown as Record<string, View<unknown> | undefined>)[operation]
  const run: Route['run'] = async input => {
    const { services, caller } = input
    const reply = await route.run(input)
    if (caller.prefix === null) return reply
    const state = await services.cluster.state()
    if (view) return view(reply, { services, state, prefix: caller.prefix })
    const { sources = [] } = projectOfToken(state, caller.prefix)
    const names = sources.flatMap(id => volumeWithId(state, id)?.name ?? [])
    return hideForeignRelatives(caller, reply, names)
  }
  return route.role === 'public' ? route : { ...route, run }
}

/**
 * A driver needs the name and the state of a peer. It gets the addresses to which it connects from its
 * exports. The grants of a restricted client name other projects.
 */
function peerView(peer: Peer): Peer {
  return {
    name: peer.name,
    id: peer.id,
    state: peer.state,
    addresses: [],
    rack: peer.rack,
    zone: peer.zone,
    disks: peer.disks,
    groups: peer.groups,
    only_copies: peer.only_copies,
    out_of_sync: peer.out_of_sync,
    ...(peer.is_unreachable && { is_unreachable: true }),
    is_client: peer.is_client,
    ...(peer.grants && { grants: [] }),
    is_voter: peer.is_voter,
    is_leader: peer.is_leader,
    public_key: peer.public_key,
    joined_at: peer.joined_at,
    maintenance_until: peer.maintenance_until,
  }
}

/**
 * Returns whether the project may choose a policy, or has a volume in it. A driver that names no policy
 * asks for the space of the default one, so that is never hidden.
 */
function seesPolicy(viewer: Viewer, name: string): boolean {
  const { state, prefix } = viewer
  const { policies } = projectOfToken(state, prefix)
  if (policies === null || name === defaults.policyName) return true
  return policies.some(id => policyName(state, id) === name) || countVolumes(viewer, name) > 0
}

async function shownPolicyView(
  { capacity, ...policy }: Reply<'policy.show'>,
  viewer: Viewer,
): Promise<Reply<'policy.show'>> {
  if (!seesPolicy(viewer, policy.name)) throw unknownPolicy(policy.name)
  // Clients warn of a volume that is larger than this space. A thin one may exceed the limit on used space.
  const { size_max } = projectOfToken(viewer.state, viewer.prefix)
  const [space] = await spaceViews([capacity], viewer, size_max ?? Infinity)
  return { ...policyView(policy, viewer), capacity: space! }
}

/** The definition of a policy is what the operator offers. Only its count of volumes concerns others. */
function policyView(policy: Policy, viewer: Viewer): Policy {
  return { ...policy, volumes: countVolumes(viewer, policy.name) }
}

function countVolumes({ state, prefix }: Viewer, policy: string): number {
  const own = state.volumes.filter(one => isActive(one) && one.name.startsWith(prefix))
  return own.filter(one => policyName(state, one.policy) === policy).length
}

/** Presents the pool as if it held only the project's volumes, and the space that its limits still allow. */
async function capacityView(capacity: Capacity, viewer: Viewer): Promise<Capacity> {
  const { raw, recycle_bin, projects } = capacity
  const { size_max, name } = projectOfToken(viewer.state, viewer.prefix)
  const usedRoom = projects.find(one => one.name === name)?.room.used
  const room = Math.min(size_max ?? Infinity, usedRoom ?? Infinity)
  const visible = capacity.policies.filter(one => seesPolicy(viewer, one.name))
  const policies = await spaceViews(visible, viewer, room)
  const used = policies.reduce((sum, one) => sum + (one.stored ?? 0), 0)
  // The CSI driver derives the space of a default policy that does not exist yet from this figure.
  const free = Math.min(raw.total - raw.used, room * defaults.copies)
  return { raw: { total: used + free, used }, recycle_bin, policies, projects, disks: [] }
}

/** Returns the project's part of each policy. None has more than `room` bytes available. */
async function spaceViews(
  spaces: PolicySpace[],
  { services, state, prefix }: Viewer,
  room: number,
): Promise<PolicySpace[]> {
  const shareOf = await services.capacity.sharesOf(state, prefix)
  return spaces.map(({ name, redundancy, overhead, available, peer_loss }) => ({
    name,
    redundancy,
    overhead,
    ...shareOf(name),
    available: available === null ? null : Math.min(available, room),
    limited_by: null,
    peer_loss: { outcome: peer_loss.outcome, peer: null, disk: null },
  }))
}
