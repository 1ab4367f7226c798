// Lists the features that report their health, in the order in which the status shows their findings
// (docs/internals/health.md). A new feature adds one line.

import type { PeerRecord } from '../data/state.ts'
import { branchHealth } from '../services/branches/health.ts'
import {
  peerHealth,
  resyncHealth,
  type VoterFacts,
  voterHealth,
} from '../services/cluster/availability/health.ts'
import { policyFindings } from '../services/cluster/availability/policy-findings.ts'
import { capacityHealth } from '../services/cluster/capacity/health.ts'
import { diskHealth } from '../services/cluster/disks/health.ts'
import type { HealthSources } from '../services/cluster/health-source.ts'
import { membershipHealth } from '../services/cluster/membership/health.ts'
import { ignoredDomainFindings } from '../services/cluster/membership/ignored-domains.ts'
import { upgradeHealth } from '../services/cluster/membership/upgrade-health.ts'
import { networkHealth } from '../services/cluster/network/health.ts'
import { layoutHealth } from '../services/cluster/policies/health.ts'
import { projectHealth } from '../services/cluster/projects/health.ts'
import { replacementHealth } from '../services/cluster/replacement/health.ts'
import { taskHealth } from '../services/cluster/tasks/health.ts'
import { serviceHealth } from '../services/failover/health.ts'
import { alertHealth } from '../services/monitoring/alerts/health.ts'
import { backupHealth } from '../services/protection/backups/health.ts'
import { mirrorHealth } from '../services/protection/mirrors/health.ts'
import { scheduleHealth } from '../services/protection/schedules/health.ts'
import { credentialHealth } from '../services/remote-api/health/health.ts'
import { claimFindings } from '../services/tie-breaker/claim-findings.ts'
import { volumeHealth } from '../services/volume/health/health.ts'
import { iscsiHealth } from '../services/volume/iscsi/health.ts'

/** The facts about the local peer that some health checks need. */
export interface OwnFacts extends VoterFacts {
  /** The setting `reconcile.resync_backoff_max`. */
  backoffMsMax: number
  /** The settings `peer.rack` and `peer.zone`. */
  domains?: PeerRecord['domains']
}

/** Returns the health checks from which a cluster member builds its status. */
export function healthSources(facts: OwnFacts): HealthSources {
  const { claim, backoffMsMax, domains = { rack: '', zone: '' } } = facts
  return {
    voters: voterHealth(facts),
    'tie-breaker': ({ state, self }) => claimFindings(state, self, claim),
    peers: peerHealth,
    network: networkHealth,
    members: membershipHealth,
    domains: ({ state, self }) => ignoredDomainFindings(state, self, domains),
    upgrade: upgradeHealth,
    disks: diskHealth,
    capacity: capacityHealth,
    tasks: taskHealth,
    mirrors: mirrorHealth,
    backups: backupHealth,
    schedules: scheduleHealth,
    exports: iscsiHealth,
    services: serviceHealth,
    credentials: credentialHealth,
    alerts: alertHealth,
    replicas: policyFindings,
    policies: layoutHealth,
    volumes: volumeHealth,
    clones: branchHealth,
    projects: projectHealth,
    resyncs: resyncHealth(backoffMsMax),
    replacements: replacementHealth,
  }
}
