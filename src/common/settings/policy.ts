// The settings of a policy that move no data. The flags, the API, cluster files and the console derive theirs
// from this table. Its redundancy and its rules of placement are planned instead (`PolicyChange`).
import { type SettingTable, setting, type ValuesOf } from './table.ts'
import { countLimit, onOrOff, rateLimit, ratioLimit, spaceLimit } from './values.ts'
import { volumeSettings } from './volume.ts'

/** The settings of a policy that move no data. A key that volumes have too gives them their default. */
export const policySettings = {
  compress: setting(onOrOff, {
    default: false,
    label: 'Compress new volumes',
    help: 'compress the volumes that are created from now on',
  }),
  cache: setting(onOrOff, {
    default: false,
    label: 'New volumes use read caches',
    help: 'let the volumes that are created from now on use read caches',
  }),
  iops_max: setting(countLimit, {
    default: null,
    label: 'Requests per second',
    help: 'most requests per second of each volume that has no limit of its own',
  }),
  bandwidth_max: setting(rateLimit, {
    default: null,
    label: 'Bytes per second',
    help: 'most bytes per second of each volume that has no limit of its own',
  }),
  snapshot_space_max: setting(spaceLimit, {
    default: null,
    label: 'Snapshot space',
    help: "most space that only a volume's snapshots hold, such as 100GiB, or 50% of its size",
    risk: volumeSettings.snapshot_space_max.risk,
  }),
  overcommit_max: setting(ratioLimit, {
    default: null,
    label: 'Overcommitment',
    help: 'refuse volumes whose sizes add up to more than this many times its disks',
  }),
  disposable: setting(onOrOff, {
    default: false,
    label: 'Disposable',
    help: 'its volumes can be made again, so they never block maintenance or make the status an error',
    risk: (subject, isOn) =>
      isOn ? `make ${subject} disposable, so that most schedules skip its volumes` : null,
  }),
} satisfies SettingTable

/** The values of all settings of a policy, by key. */
export type PolicySettings = ValuesOf<typeof policySettings>
