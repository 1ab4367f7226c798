// The peer's side of `ShownObjects`: it says which objects a client is about to show, and checks in the
// commit of a change that their names have not passed to others.
import { stat } from 'node:fs/promises'
import { ShoalError } from '../common/errors.ts'
import type { Caller } from '../common/roles.ts'
import type { ClusterState } from '../data/state.ts'
import { type Identity, identitiesOf } from '../state/identities.ts'
import { isInScope } from './access/scope.ts'
import { shownHeader } from './endpoints.ts'
import { refuseReplaced } from './shown-objects.ts'

/** Returns the objects of the cluster that are called `name`, as far as the caller may see them. */
export function visibleIdentities(
  state: ClusterState,
  caller: Caller,
  name: string,
  kind?: string,
): Identity[] {
  if (!isInScope(caller, name)) return []
  return identitiesOf(state, name, { isOnlyVolumes: caller.prefix !== null, kind })
}

/**
 * Identifies the drive or the file at a path of this machine, for a caller that may add disks. A drive
 * that is plugged in can take the name of another, but the kernel then creates a new device file.
 */
export async function pathIdentities(caller: Caller, name: string): Promise<Identity[]> {
  if (!name.startsWith('/') || caller.role !== 'admin' || caller.prefix !== null) return []
  const file = await stat(name, { bigint: true }).catch(() => undefined)
  if (!file?.isBlockDevice() && !file?.isFile()) return []
  return [{ name, kind: 'path', id: `${file.ino}-${file.birthtimeNs}` }]
}

/**
 * Returns the check that a request asks for with `shownHeader`, if it has that header.
 * @throws ShoalError `bad_request` if the header is malformed. The check throws like `refuseReplaced`.
 */
export function shownCheckOf(
  header: unknown,
  caller: Caller,
): ((state: ClusterState) => void) | undefined {
  if (header === undefined) return undefined
  const shown = parseShown(String(header))
  return state =>
    refuseReplaced(
      shown,
      shown.flatMap(({ name, kind }) => visibleIdentities(state, caller, name, kind)),
    )
}

function parseShown(header: string): Identity[] {
  const isIdentity = ({ name, kind, id }: Identity): boolean =>
    [name, kind, id].every(field => typeof field === 'string')
  try {
    const shown = JSON.parse(header) as Identity[]
    if (shown.every(isIdentity)) return shown
  } catch {
    // Text that is no JSON, and JSON that is no list, get the same error.
  }
  throw new ShoalError('bad_request', `the header ${shownHeader} is malformed`, {
    next: 'send a JSON list of the objects that POST /v1/identities has returned',
  })
}
