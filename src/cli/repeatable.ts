// What lets a script run a command twice (docs/internals/commands.md): the flags
// `--if-absent` and `--if-exists`, and the creation that an equal object makes unnecessary.

import { Flags } from '@oclif/core'
import { type ErrorCode, ShoalError } from '../common/errors.ts'
import { type Rules, refuseDifferent } from '../common/if-absent.ts'

/** The flag `--if-absent`, with which a creation succeeds if an equal object exists already. */
export const ifAbsentFlag = {
  'if-absent': Flags.boolean({ description: 'succeed if an equal one exists already' }),
}

/** The flag that makes a deletion repeatable. `ShoalCommand` implements it. */
export const ifExistsFlag = {
  'if-exists': Flags.boolean({ description: 'succeed if there is no such object' }),
}

/** Returns whether `thrown` is an error with one of `codes`. */
export function hasCode(thrown: unknown, ...codes: ErrorCode[]): thrown is ShoalError {
  return thrown instanceof ShoalError && codes.includes(thrown.code)
}

/** Returns whether a deletion has failed because there was nothing to delete. */
export function meansAbsent(thrown: unknown): thrown is ShoalError {
  return (
    thrown instanceof ShoalError && (thrown.code === 'not_found' || thrown.data?.is_absent === true)
  )
}

/** Resolves with the result of `lookup`, or with undefined if the object does not exist. */
export function unlessAbsent<T>(lookup: Promise<T>): Promise<T | undefined> {
  return lookup.catch(thrown => {
    if (hasCode(thrown, 'not_found')) return undefined
    throw thrown
  })
}

/** Returns the object called `name`, if the list has one. */
export async function named<T extends { name: string }>(list: Promise<T[]>, name: string) {
  return (await list).find(one => one.name === name)
}

/** A creation that `--if-absent` may skip. */
export interface Creation<Request, Existing, Created> {
  /** Names the object in an error, as in `policy fast`. */
  what: string
  find: () => Promise<Existing | undefined>
  /** The body that `create` sends, with the type of its route, so that each field needs a rule. */
  request: Request
  rules: (existing: Existing) => NoInfer<Rules<Request, Existing>>
  create: () => Promise<Created>
}

/**
 * Creates an object. With `--if-absent`, an equal one is returned instead, also if another client
 * creates it at the same moment.
 * @throws ShoalError `exists` if the object differs, and the errors of `create`.
 */
export async function createOnce<
  Request extends object,
  Existing extends object,
  Created extends object,
>(
  flags: { 'if-absent'?: boolean | undefined },
  { what, find, request, rules, create }: Creation<Request, Existing, Created>,
): Promise<(Existing & { changed: false }) | (Created & { changed: true })> {
  let existing = flags['if-absent'] ? await find() : undefined
  if (!existing) {
    try {
      return { ...(await create()), changed: true }
    } catch (thrown) {
      if (flags['if-absent'] && hasCode(thrown, 'exists')) existing = await find()
      if (!existing) throw thrown
    }
  }
  await refuseDifferent(what, request, existing, rules(existing))
  return { ...existing, changed: false }
}

/**
 * Returns a maker of rules for the fields that only the daemon can compare. `compare` calls the route that
 * does so, at most once.
 */
export function hiddenRules(compare: () => Promise<{ differs: string[] }>) {
  let reply: ReturnType<typeof compare> | undefined
  return (field: string) => async (): Promise<boolean> => {
    reply ??= compare()
    return !(await reply).differs.includes(field)
  }
}
