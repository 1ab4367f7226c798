// Groups the peers by zone and rack for the topology page.

/** The members of one zone or rack. The name is empty for the peers that have none. */
export interface Domain<T> {
  name: string
  members: T[]
}

/** Orders names so that `p2` precedes `p10`. */
export function compareNames(a: { name: string }, b: { name: string }): number {
  return a.name.localeCompare(b.name, 'en', { numeric: true })
}

/** Returns the zones, each with its racks, each with its peers, all sorted by name. */
export function failureDomains<T extends { name: string; rack: string; zone: string }>(
  peers: readonly T[],
): Domain<Domain<T>>[] {
  return groupBy(peers.toSorted(compareNames), peer => peer.zone).map(zone => ({
    name: zone.name,
    members: groupBy(zone.members, peer => peer.rack),
  }))
}

function groupBy<T>(all: readonly T[], nameOf: (one: T) => string): Domain<T>[] {
  return [...Map.groupBy(all, nameOf)]
    .map(([name, members]) => ({ name, members }))
    .sort(compareNames)
}
