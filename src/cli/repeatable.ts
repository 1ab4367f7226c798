// What lets a script run a command twice (docs/internals/commands.md): the flags
// `--if-absent` and `--if-exists`, and the comparison of an existing object with the requested one.
import { isDeepStrictEqual } from 'node:util'
import { Flags } from '@oclif/core'
import { type ErrorCode, ShoalError } from '../common/errors.ts'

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
export interface Creation<Existing, Created> {
  /** Names the object in an error, as in `policy fast`. */
  what: string
  find: () => Promise<Existing | undefined>
  /** The fields that an existing object must have. Undefined ones are not compared. */
  wanted: { [K in keyof Existing]?: Existing[K] | undefined }
  create: () => Promise<Created>
}

/**
 * Creates an object. With `--if-absent`, an equal one is returned instead, also if another client
 * creates it at the same moment.
 * @throws ShoalError `exists` if the object differs, and the errors of `create`.
 */
export async function createOnce<Existing extends object, Created extends object>(
  flags: { 'if-absent'?: boolean | undefined },
  { what, find, wanted, create }: Creation<Existing, Created>,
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
  const differing = Object.entries(wanted).find(
    ([key, value]) => value !== undefined && !isEqual(existing[key as keyof Existing], value),
  )
  if (differing) throw differentError(what, differing[0])
  return { ...existing, changed: false }
}

/** Returns the error for an existing object that differs from the request in `field`. */
export function differentError(what: string, field: string): ShoalError {
  return new ShoalError('exists', `${what} already exists, and differs from the request`, {
    why: `the difference is in: ${field.replace(/_ms$/, '').replaceAll('_', ' ')}`,
    next: 'change the existing one, or choose another name',
    data: { differs: field },
  })
}

/**
 * Returns whether two settings have the same value. Lists are compared without regard to their
 * order.
 */
function isEqual(one: unknown, other: unknown): boolean {
  const sorted = (value: unknown) => (Array.isArray(value) ? value.toSorted() : value)
  return isDeepStrictEqual(sorted(one), sorted(other))
}
