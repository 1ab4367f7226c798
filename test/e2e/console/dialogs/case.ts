// What the test of the dialogs needs to know about an action. It reads everything else from the dialog.
import type { ActionId } from '../../../../src/clients/web/data/action-ids.ts'
import type { Stage } from './stage.ts'

/** The values of fields, by their names in the form. A checkbox takes `on` or `off`. */
export type Values = Record<string, string>

/** One opportunity to run an action. */
export interface Setup {
  /** The page that has the button, such as `volumes/db`. */
  page: string
  button: string | RegExp
  /** The values of the fields that start empty and must be filled. */
  required?: Values
  /**
   * Another value for each further text. Checkboxes and choices need none. An object also sets the fields
   * without which the change would make no sense.
   */
  changed?: Record<string, string | Values>
  /** The errors that are right, by the changed field. `unchanged` is the form as it opens; `*` is any. */
  refused?: Record<string, RegExp>
  /** Checks the effect of the submission in which `field` was changed, or none. */
  verify?: (field: string | undefined) => Promise<unknown>
}

/** The case of one action. */
export interface DialogCase {
  /** The lowest role that is offered the action. A `customer` is an operator of one project. */
  role: 'customer' | 'operator' | 'admin'
  /** The cluster whose console has the dialog. Default: `near`. */
  on?: 'near' | 'host'
  /**
   * Whether the dialog edits an object, and so must send nothing but its changes. If the route can only
   * replace the object, the dialog adds the other settings as they are at that moment.
   */
  edits?: true | 'by replacing'
  /** Creates the objects for one submission. Their names must begin with `name`, which is in the project. */
  prepare: (stage: Stage, name: string) => Promise<Setup>
}

/** The cases of all actions on some kinds of object. */
export type CasesOf<Kind extends string> = Record<
  Extract<ActionId, `${Kind}.${string}`>,
  DialogCase
>
