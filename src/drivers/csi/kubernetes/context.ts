// What the controller's background tasks in this folder share. `CsiServer` provides it.
import type { ApiClient } from '../../../api/client.ts'
import type { Log } from '../../../common/log.ts'
import type { Loops } from '../../../common/loop.ts'
import type { KubernetesClient } from './client.ts'
import type { Events } from './events.ts'

/** The dependencies of `PodFailover` and `ClaimHealth`. */
export interface WatchContext {
  api: ApiClient
  kubernetes: KubernetesClient
  events: Events
  loops: Loops
  log: Log
}
