// The part of the cluster's configuration that a project's backup target gets (docs/internals/backups.md).
// The upkeep of the target chooses it, and the dump applies it.

/** What the readers of a backup target may learn. All lists have names. */
export interface Excerpt {
  projects: string[]
  /** The prefixes of the projects that may use the target. Their hosts are included. */
  prefixes: string[]
  volumes: string[]
  /** The named schedules that select one of those volumes, or belong to one of those projects. */
  schedules: string[]
  /** The backup targets that may be named. */
  targets: string[]
}
