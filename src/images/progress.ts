// The form in which the parts of an import report their progress, to a terminal or to the record of a task.

/** Begins a phase such as `download`, and returns where its bytes are reported. An unknown total is null. */
export type ProgressSink = (label: string) => { update(done: number, total: number | null): void }
