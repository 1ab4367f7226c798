// Where the cluster state keeps the settings of a policy (src/common/settings/policy.ts).

import { type PolicySettings, policySettings } from '../../../common/settings/policy.ts'
import type { Command } from '../../../data/command.ts'
import { requireLevel } from '../../../data/level.ts'
import type { ClusterState, PolicyRecord } from '../../../data/state.ts'
import { disposableMarks, isMarkedDisposable } from '../../../state/documents/disposable.ts'
import { SettingStore } from '../../../state/setting-store.ts'
import { policySpaceLimits } from '../capacity/space-limits.ts'

/**
 * Reads and changes the settings of policies in the cluster state. It has one entry for each row of
 * `policySettings`.
 */
export const policyStore = new SettingStore<PolicyRecord, typeof policySettings>(policySettings, {
  compress: {
    read: policy => policy.compresses,
    write: (policy, all) => ({ type: 'set_policy_compression', policy, compresses: all.compress }),
  },
  cache: {
    read: policy => policy.caches,
    write: (policy, all) => ({ type: 'set_policy_cache', policy, caches: all.cache }),
  },
  iops_max: { read: policy => policy.limits.iops_max, write: writeIoLimits },
  bandwidth_max: { read: policy => policy.limits.bandwidth_max, write: writeIoLimits },
  snapshot_space_max: {
    read: ({ id }, state) => policySpaceLimits.get(state, `${id}`)?.snapshot_space_max ?? null,
    write: writeSpaceLimits,
  },
  overcommit_max: {
    read: ({ id }, state) => policySpaceLimits.get(state, `${id}`)?.overcommit_max ?? null,
    write: writeSpaceLimits,
  },
  disposable: {
    read: ({ id }, state) => isMarkedDisposable(state, id),
    write: (id, { disposable }, state) => {
      if (disposable) requireLevel(state, 6, 'a disposable policy')
      return disposableMarks.patch(state, `${id}`, { disposable: disposable || null })
    },
  },
})

function writeIoLimits(policy: number, { iops_max, bandwidth_max }: PolicySettings): Command {
  return { type: 'set_policy_limits', policy, limits: { iops_max, bandwidth_max } }
}

function writeSpaceLimits(id: number, all: PolicySettings, state: ClusterState): Command {
  const { snapshot_space_max, overcommit_max } = all
  return policySpaceLimits.patch(state, `${id}`, { snapshot_space_max, overcommit_max })
}
