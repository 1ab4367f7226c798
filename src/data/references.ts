// The form in which a record declares what it depends on. `src/state/references.ts` checks every transaction
// against these declarations, so that deleting an object needs no knowledge of the features that use it.

/** An object that records can refer to. A project, a target and a host have only a name. */
export type Referent =
  | { kind: 'policy' | 'volume'; key: number }
  | { kind: 'policy name' | 'backup target' | 'project' | 'host'; key: string }

/** What a record needs. */
export interface Reference {
  to: Referent
  /** Whether the record must be the only owner of the object. */
  owns?: boolean
  /** Names the record in a refusal, as in `schedule nightly`, with the step that ends the reference. */
  holder: () => { name: string; next: string; why?: string }
}
