// The settings of a volume. The flags, the API, cluster files, Docker, Kubernetes, the console and backups
// derive theirs from this table (CONTRIBUTING.md, "Adding a setting").
import { defaults } from '../defaults.ts'
import { type SettingTable, setting, type ValuesOf } from './table.ts'
import { countLimit, onOrOff, rateLimit, sizeLimit, spaceLimit, wholeNumber } from './values.ts'

/**
 * The table of the settings of a volume. They are applied in this order, so those that the cluster
 * may refuse come first.
 */
export const volumeSettings = {
  thick: setting(onOrOff, {
    default: false,
    label: 'Reserve all space',
    help: 'reserve space for all blocks, so that a write never fails on a full pool',
  }),
  shared: setting(onOrOff, {
    default: false,
    label: 'Shared',
    help: 'allow several peers to use the volume at once, which destroys an ordinary file system',
    isHiddenFromDrivers: true,
  }),
  protect: setting(onOrOff, {
    default: false,
    label: 'Protected',
    help: 'refuse to delete the volume',
    adminAction: 'ending the protection of a volume',
  }),
  compress: setting(onOrOff, {
    default: false,
    label: 'Compress',
    help: 'compress cold data; a new volume follows its policy',
    isCopied: true,
  }),
  cache: setting(onOrOff, {
    default: false,
    label: 'Use the read cache',
    help: 'use the read cache of its peer; a new volume follows its policy',
    isCopied: true,
  }),
  activate: setting(onOrOff, {
    default: false,
    label: 'Activate LVM and RAID',
    help: 'let a peer that attaches it activate its LVM volume groups and RAID arrays',
  }),
  grow_to: setting(sizeLimit, {
    default: null,
    label: 'Grow automatically to',
    help: 'grow by itself up to this size when its mounted ext4 or XFS file system fills up',
  }),
  iops_max: setting(countLimit, {
    default: null,
    label: 'Requests per second',
    help: 'most requests per second; without a limit, that of the policy applies',
    withPrefix: 'lower',
  }),
  bandwidth_max: setting(rateLimit, {
    default: null,
    label: 'Bytes per second',
    help: 'most bytes per second; without a limit, that of the policy applies',
    withPrefix: 'lower',
  }),
  snapshot_space_max: setting(spaceLimit, {
    default: null,
    label: 'Snapshot space',
    help: "most space that only the volume's snapshots hold, such as 100GiB, or 50% of its size",
    withPrefix: 'denied',
    risk: (subject, limit) =>
      limit &&
      `limit the snapshots of ${subject} to ${limit}, beyond which scheduled ones are deleted`,
  }),
  weight: setting(wholeNumber(1, 1000), {
    default: defaults.weight,
    label: 'Weight',
    help: `share of a busy disk, relative to other volumes (default: ${defaults.weight})`,
    withPrefix: 'denied',
  }),
} satisfies SettingTable

/** The values of all settings of a volume, by key. */
export type VolumeSettings = ValuesOf<typeof volumeSettings>

/** The volume settings that Docker and Kubernetes offer as options. */
export const driverSettings = Object.fromEntries(
  Object.entries(volumeSettings).filter(([, row]) => !row.isHiddenFromDrivers),
) as typeof volumeSettings
