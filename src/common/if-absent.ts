// Compares a repeated creation with the object that has its name, for `--if-absent` and `if_absent`
// (docs/internals/commands.md). It goes through the fields of the request, so none can be forgotten.
import { isDeepStrictEqual } from 'node:util'
import { ShoalError } from './errors.ts'

/** Whether the existing object satisfies a field. A function is called only if no earlier field differs. */
type Rule = boolean | (() => Promise<boolean>)

/** The rule for a field that only steers the creation, such as a consent, and describes no object. */
export const notKept = true

/**
 * The rules for the fields of a `Request`. A field needs one unless `Existing` has a field of its name,
 * with which it is then compared.
 */
export type Rules<Request, Existing> = {
  [K in Exclude<keyof Request, keyof Existing>]: Rule
} & { [K in keyof Request]?: Rule }

/**
 * Checks that `existing`, which errors call `what`, satisfies each field of `request`. Without a rule, an
 * omitted field is not compared.
 * @throws ShoalError `exists`, which names the first field that differs.
 */
export async function refuseDifferent<Request extends object, Existing extends object>(
  what: string,
  request: Request,
  existing: Existing,
  rules: NoInfer<Rules<Request, Existing>>,
): Promise<void> {
  const byName = Object.entries(request).map(([field, value]): [string, Rule] => [
    field,
    value === undefined || isSame(value, existing[field as keyof Existing]),
  ])
  const all: Record<string, Rule> = { ...Object.fromEntries(byName), ...rules }
  for (const [field, rule] of Object.entries(all)) {
    const holds = typeof rule === 'boolean' ? rule : await rule()
    if (!holds) throw differentError(what, field)
  }
}

/** Returns whether two settings have the same value. The order of a list does not matter. */
export function isSame(one: unknown, other: unknown): boolean {
  const sorted = (value: unknown) => (Array.isArray(value) ? value.toSorted() : value)
  return isDeepStrictEqual(sorted(one), sorted(other))
}

/** Returns whether a mirror's copies have started in the `wanted` policy. An unknown one passes. */
export function hasRemotePolicy(
  { remote_policy }: { remote_policy: string | null },
  wanted: string | null | undefined,
): boolean {
  return !wanted || remote_policy === null || remote_policy === wanted
}

/** The words of the command line for the fields that the API names differently. */
const userWords: Record<string, string> = {
  copies: 'replicas',
  pg_count: 'placement groups',
}

/** Returns the error for an existing object that differs from the request in `field`. */
export function differentError(what: string, field: string, next?: string): ShoalError {
  const words = userWords[field] ?? field.replace(/_ms$/, '').replaceAll('_', ' ')
  return new ShoalError('exists', `${what} already exists, and differs from the request`, {
    why: `the difference is in: ${words}`,
    next: next ?? 'change the existing one, or choose another name',
    data: { differs: field },
  })
}
