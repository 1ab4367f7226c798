// A faulty network path, as the peer at its start reports it. Gossip carries these to the other peers,
// and the status names the port or the network that they have in common.

/** The kinds of fault that a data process distinguishes. */
export const measuredFaultKinds = ['down', 'relayed', 'lossy', 'slow'] as const

/**
 * The kinds of fault, in the order of their encoding. A path is `cut` if it is down, and the choice of
 * networks leaves no other.
 */
export const pathFaultKinds = [...measuredFaultKinds, 'cut'] as const

/** A lasting fault of a direct path. */
export interface FaultyPath {
  /** ID of the peer at the other end. */
  to: number
  fault: (typeof pathFaultKinds)[number]
  /** The IP addresses of both ends, and the local interface. Each is empty if it is unknown. */
  remote: string
  local: string
  interface: string
  /** The packet loss, in segments per million. */
  loss_ppm: number
}

type Measured = {
  [K in keyof FaultyPath]: K extends 'to' | 'loss_ppm' ? number : FaultyPath[K] | null
} & { is_fallback: boolean; state: string }

/** Selects the faulty ones of the paths that a data process reports. A fallback network may be slow. */
export function faultyPaths(paths: readonly Measured[]): FaultyPath[] {
  return paths.flatMap(({ to, remote, local, interface: name, loss_ppm, ...path }) => {
    if (path.fault === null || (path.fault === 'slow' && path.is_fallback)) return []
    const fault = path.state === 'unknown' ? 'cut' : path.fault
    return { to, fault, remote: remote ?? '', local: local ?? '', interface: name ?? '', loss_ppm }
  })
}
