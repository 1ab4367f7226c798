// Says what the drain or the maintenance of a peer does to the services. The CLI and the console share it.

/** The fields of a service that matter here, as the API lists them. */
interface ListedService {
  name: string
  kind: string
  serving_peer: string | null
  peers: readonly { name: string }[]
}

/**
 * Returns a phrase that completes "This will ..." for each service that leaves `peer`. The clients of an NBD
 * service only reconnect, so that needs no confirmation.
 */
export function describeServiceMoves(services: readonly ListedService[], peer: string) {
  const moving = services.filter(one => one.serving_peer === peer && one.peers.length > 1)
  const restarted = moving.filter(one => one.kind !== 'nbd')
  return {
    effects: moving.map(({ name, kind }) =>
      kind === 'nbd'
        ? `move service ${name} to another peer at once, where its clients reconnect`
        : `stop service ${name} at once, and start it on another peer`,
    ),
    needsConfirmation: restarted.length > 0,
  }
}

/** Returns a warning for each service that has no standby, or no peer at all, once `peer` is gone. */
export function describeLostStandbys(services: readonly ListedService[], peer: string): string[] {
  return services
    .filter(one => one.peers.length <= 2 && one.peers.some(({ name }) => name === peer))
    .map(({ name, peers }) => {
      const lack = peers.length === 1 ? 'no peer' : 'no standby'
      return `without ${peer}, service ${name} has ${lack}; a drain adds none: shoal service set ${name} --add-peer PEER`
    })
}
