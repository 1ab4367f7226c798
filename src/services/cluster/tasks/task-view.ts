// Defines the common form in which the API and the CLI show long-running work. The other modules in
// this folder produce it.

/** A long-running operation. `done` and `total` are measured in `unit`. */
export interface TaskView {
  id: string
  kind: string
  /** Such as `running`, `queued`, `paused`, `blocked`, or `no_space` for movement that does not fit. */
  state: string
  done: number
  total: number
  unit: string
  message: string | null
  /** Units per second, over the last minute or since the start; null until progress is seen. */
  rate: number | null
  eta_seconds: number | null
  /** PG members that remain to be copied or moved away; null if that does not apply to the task. */
  members_left: number | null
}
