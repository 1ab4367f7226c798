// What the comparison needs from a storage system.

/** A running cluster with one volume of three replicas. */
export interface System {
  /** The arguments with which fio opens the volume. */
  readonly target: string[]
  /** Waits until the work that earlier writes deferred has ended. */
  settle(): Promise<void>
  /** Restarts the servers with only `bytes` of memory each for their caches. */
  limitCaches(bytes: number): Promise<void>
}
