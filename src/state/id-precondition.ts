// Binds the names in a request to one object each. The first lookup of a volume or a snapshot fixes its
// ID, and the precondition `if_id` fixes it in advance. Platforms reuse names, so a later step or a delayed
// retry could otherwise change the successor of a deleted volume. Every lookup by name passes through here.
import { AsyncLocalStorage } from 'node:async_hooks'
import { ShoalError } from '../common/errors.ts'

const current = new AsyncLocalStorage<{ ids: Map<string, number>; isOver: boolean }>()

/** Runs a request, in which a name cannot pass to another object. `expected` holds the IDs by name. */
export async function withFixedNames<T>(expected: [string, number][], work: () => Promise<T>) {
  const request = { ids: new Map(expected), isOver: false }
  try {
    return await current.run(request, work)
  } finally {
    // Timers that the request has set inherit its context.
    request.isOver = true
  }
}

/**
 * Records that the current request has found a volume or snapshot by its name.
 * @throws ShoalError `not_found` if the request knows another object under this name.
 */
export function checkExpectedId(name: string, id: number): void {
  const request = current.getStore()
  if (!request || request.isOver) return
  const expected = request.ids.get(name) ?? id
  request.ids.set(name, expected)
  if (expected === id) return
  throw new ShoalError('not_found', `${name} no longer has the ID ${expected}`, {
    why: `the name now belongs to another object, with the ID ${id}, which was not changed`,
    data: { current_id: id },
  })
}

/** Returns the names that the current request has resolved so far. */
export function fixedNames(): string[] {
  return [...(current.getStore()?.ids.keys() ?? [])]
}
