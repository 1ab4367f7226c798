// The interface of a kind of object in a cluster file, such as `[[volume]]`. A kind declares its keys,
// reads its objects from the API, and turns a difference into API calls. `plan.ts` does the rest.
import type { Api, CallInput } from '../../api/client.ts'
import { ShoalError } from '../../common/errors.ts'
import type { PlannedProject, PlannedVolume } from '../../common/project-limits.ts'
import type { Field, Table } from './fields.ts'

type Fields = Record<string, Field<unknown>>

/** The parsed values of an entry in a cluster file, in which any key may be absent. */
export type Values<F extends Fields> = { [K in keyof F]?: ReturnType<F[K]['parse']> }
/** An object, which has at least the keys `Id` that identify it. */
export type Entry<F extends Fields, Id extends keyof F> = Values<F> & Required<Pick<Values<F>, Id>>

type PlannedChange = NonNullable<CallInput<'placement.plan'>['body']>['change']
/** The creation or change of a policy or a volume, as the placement API forecasts it. */
export type PlacementStep = Extract<PlannedChange, { type: 'steps' }>['steps'][number]

/** One change of the cluster. */
export interface Step {
  /** What would be lost, as in "This will ...". Such a step needs a confirmation. */
  risk?: string | undefined
  /** What the operator may not expect, although nothing is lost. */
  note?: string | undefined
  /** The part of the step that can move data or take space. */
  placement?: PlacementStep | undefined
  /** The limits that the step gives to a project. */
  project?: PlannedProject
  /** What the step takes of the limits of a project. */
  volume?: PlannedVolume
  /** Asks the cluster whether it would accept the step, where planning cannot know that. */
  check?: () => Promise<unknown>
  /** The ID of the object, if the risk concerns that one and no successor with its name. */
  id?: number
  run: (signal?: AbortSignal) => Promise<unknown>
}

/**
 * The API client and the helpers that are available while the changes for one kind of object are
 * planned.
 */
export interface Context {
  api: Api
  /**
   * Reads a file of secrets that the cluster file names, without the white space around them.
   * @throws ShoalError `usage`.
   */
  readFile: (path: string) => string
  /** The text of a credentials file, for the buckets whose entries name none. */
  credentials?: string | undefined
  /** Returns an object as it will be after the plan has run. @throws ShoalError `not_found`. */
  require: (section: string, name: string) => Table
  /** Returns whether the file has an entry for an object. */
  isListed: (section: string, name: string) => boolean
  /** Returns whether the file or `--prune` concerns a section. The others need not have been read. */
  concerns: (section: string) => boolean
}

/**
 * Describes how `shoal apply` handles one kind of object, such as volumes or policies. Its methods
 * only plan steps and change nothing. They throw `ShoalError` if a step is impossible.
 */
export interface Kind<F extends Fields = Fields, Id extends keyof F = keyof F> {
  section: string
  fields: F
  /** The keys that identify an object. Without any, there is exactly one, which is written `[section]`. */
  id: Id[]
  /** The keys that cannot be changed, each with the alternative. */
  fixed?: Partial<Record<keyof F, string>>
  /**
   * Whether objects of this kind are deleted before all other steps, to make room for those steps.
   */
  isRemovedFirst?: boolean
  /** The write-only keys of which a plan notices a change. `AppliedSecrets` must know the section. */
  secrets?: (keyof F & string)[]
  /** Returns the existing objects. Lists are sorted. */
  read(api: Api): Promise<Entry<F, Id>[]>
  /** Returns the sections and names of the objects that `wanted` refers to. */
  references?(wanted: Entry<F, Id>): [section: string, name: string | undefined][]
  /**
   * Returns the values to which the object must be set to satisfy the entry `wanted`, for a kind in
   * which those can differ from the entry's own values.
   */
  adjust?(wanted: Entry<F, Id>, current: Entry<F, Id>): Values<F>
  /**
   * Returns which of the objects that the file omits takes the place of `wanted`, which does not exist,
   * with the entry that this one must match, and a note.
   */
  standIn?(
    wanted: Entry<F, Id>,
    unlisted: Entry<F, Id>[],
    context: Context,
  ): { entry: Entry<F, Id>; note: string } | undefined
  /** Returns whether the write-only keys differ, for a kind that can find out. */
  hasHiddenChange?(wanted: Entry<F, Id>, current: Entry<F, Id>, context: Context): Promise<boolean>
  /** Checks a new or changed object against the others, as they will be after the plan has run. */
  verify?(object: Entry<F, Id>, context: Context): void
  create(wanted: Entry<F, Id>, context: Context): Step | Promise<Step>
  /**
   * Returns the step that changes an existing object to match the file. `changes` holds the keys
   * that differ, and the write-only ones.
   */
  change(
    current: Entry<F, Id>,
    changes: Values<F>,
    context: Context,
    wanted: Entry<F, Id>,
    isSecretNew: boolean,
  ): Step | Promise<Step>
  /** Whether a dump leaves an object out, because it exists only for a task that may still be undone. */
  isProvisional?(current: Entry<F, Id>): boolean
  /** Returns why `--prune` must keep an object that the file omits, if it must. */
  whySpared?(current: Entry<F, Id>): string | undefined
  remove(current: Entry<F, Id>, context: Context): Step
}

/** Infers the types of a kind's methods from its fields, and then erases them. */
export function defineKind<F extends Fields, Id extends keyof F>(
  kind: { fields: F; id: Id[] } & NoInfer<Kind<F, Id>>,
): Kind {
  return kind as unknown as Kind
}

/** Returns whether a kind has exactly one object, which can be neither created nor deleted. */
export function isSingle(kind: Kind): boolean {
  return kind.id.length === 0
}

/** Returns `value`. @throws ShoalError `usage` if the file omits this `key`. */
export function required<T>(value: T | undefined, key: string): T {
  if (value !== undefined) return value
  throw new ShoalError('usage', `the key "${key}" is missing`, {
    next: 'add it to the entry; if it is a secret, a dump has omitted it',
    data: { missing_key: key },
  })
}

/** Returns the members of `list` that `other` lacks. Without both, there are none. */
export function missingFrom(other: string[] | undefined, list: string[] | undefined): string[] {
  return other && list ? list.filter(one => !other.includes(one)) : []
}
