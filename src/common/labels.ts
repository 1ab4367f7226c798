// Volume labels: key-value metadata for operators and volume drivers. The CLI parses them here, and
// the volume service validates them against the limits of the cluster state.
import { ShoalError } from './errors.ts'
import { checkName } from './names.ts'

/** Label values by key. */
export type Labels = Record<string, string>

/** New label values by key. Null removes a label. */
export type LabelChanges = Record<string, string | null>

/** The label that holds the name by which container engines know a volume. */
export const engineNameLabel = 'docker.name'

/** The label that records the source of a clone which was created with `if_absent`. */
export const cloneSourceLabel = 'shoal.source'

/** The label that holds the checksum which the image of an imported volume was verified to have. */
export const checksumLabel = 'shoal.checksum'

/** The label that records the URL of an imported volume, or the snapshot that `shoal apply` has cloned. */
export const originLabel = 'shoal.origin'

/** The value of `originLabel` for a volume that was imported from a file, a device or a pipe. */
export const imageOrigin = 'image:local'

/** The label that holds the serial number of a volume's disk in a guest on vhost-user. */
export const serialLabel = 'virtio.serial'

/** The label of a snapshot that a named schedule has taken. Its value is the schedule's name. */
export const scheduleLabel = 'shoal.schedule'

/** The label of the snapshot that holds the content which a rollback has replaced. */
export const undoLabel = 'shoal.undo'

/** The label that tells how many volumes were captured together with a snapshot, including its own. */
export const groupSizeLabel = 'shoal.group-size'

/**
 * The label that marks the volume of an unfinished import. Its value is the volume's final name, or
 * the disk of a libvirt domain.
 */
export const importLabel = 'shoal.import'
/**
 * The prefix of the import label's value while the disk of a domain is copied. The volume cannot be
 * used meanwhile.
 */
export const liveCopyPrefix = 'libvirt:'
/**
 * The prefix of the import label's value during the last phase of a live move: the copy is
 * complete, but the domain has not yet switched to the volume.
 */
export const liveSwitchPrefix = 'libvirt-copied:'

/** Marks a volume that `shoal qualify` has created, and may overwrite and delete. */
export const scratchLabel = 'shoal.qualify'

/** The prefix of the names of the scratch volumes of `shoal qualify`. */
export const scratchPrefix = 'shoal-qualify-'

/** The labels by which a snapshot has queued its own backup, up to cluster level 4. */
export const backupLabels = {
  target: 'shoal.backup-target',
  groupSize: 'shoal.backup-group-size',
  full: 'shoal.backup-full',
  limit: 'shoal.backup-limit',
} as const

/** The label with which the libvirt hook records the UUID of the domain that uses a volume. */
export const domainLabel = 'libvirt.domain'

/**
 * Returns whether a label with this key marks a volume as a driver's. Drivers have the keys with a
 * dot, such as `csi.name`, except those that Shoal gives to the operator's own volumes.
 */
export function isDriverLabel(key: string): boolean {
  const isShoals = key.startsWith('shoal.') || [serialLabel, domainLabel].includes(key)
  return key.includes('.') && !isShoals
}

/** Returns the key of a label that marks a volume as a driver's, if it has one. */
export function driverLabelOf(labels: Labels): string | undefined {
  return Object.keys(labels).find(isDriverLabel)
}

/** The most labels that a volume can have. */
export const labelsMax = 32
const valueBytesMax = 255

/**
 * Parses `KEY=VALUE` words. A value may be empty or contain `=`.
 * @throws ShoalError `usage` for a word without `=` or a repeated key.
 */
export function parseLabels(words: readonly string[]): Labels {
  const labels = new Map<string, string>()
  for (const word of words) {
    const [key, value] = splitLabel(word)
    if (value === null || labels.has(key)) {
      throw new ShoalError('usage', `invalid label "${word}"`, {
        next: 'use KEY=VALUE, with each key at most once',
      })
    }
    labels.set(key, value)
  }
  return Object.fromEntries(labels)
}

/**
 * Returns `labels` if the cluster would accept them.
 * @throws ShoalError `usage` for an invalid key or value, or too many labels.
 */
export function checkLabels(labels: Labels): Labels {
  const entries = Object.entries(labels)
  if (entries.length > labelsMax)
    throw new ShoalError('usage', `a volume can have at most ${labelsMax} labels`)
  for (const [key, value] of entries) {
    checkName('label', key)
    if (isLabelValue(value)) continue
    throw new ShoalError('usage', `invalid value of label ${key}`, {
      why: `a value has at most ${valueBytesMax} bytes and no control characters`,
    })
  }
  return labels
}

/** Checks the labels that result from `changes`. Throws like `checkLabels`. */
export function checkLabelChanges(labels: Labels, changes: LabelChanges): void {
  const result = Object.entries({ ...labels, ...changes }).filter(([, value]) => value !== null)
  checkLabels(Object.fromEntries(result) as Labels)
}

/** Returns whether the cluster would accept `text` as the value of a label. */
export function isLabelValue(text: string): boolean {
  return Buffer.byteLength(text) <= valueBytesMax && !/[\p{Cc}\p{Cs}]/u.test(text)
}

/** Returns whether `labels` satisfy every selector, which is `KEY` or `KEY=VALUE`. */
export function matchesLabels(labels: Labels, selectors: readonly string[]): boolean {
  return selectors
    .map(splitLabel)
    .every(([key, value]) => Object.hasOwn(labels, key) && (value ?? labels[key]) === labels[key])
}

/** Returns whether `labels` contain all of `wanted`, with equal values. */
export function includesLabels(labels: Labels, wanted: Labels): boolean {
  return Object.entries(wanted).every(([key, value]) => labels[key] === value)
}

/** Returns whether a volume belongs to `shoal qualify`. A label alone can be copied, or set by a tenant. */
export function isScratch({ name, labels }: { name: string; labels: Labels }): boolean {
  return name.startsWith(scratchPrefix) && scratchLabel in labels
}

/** Formats labels as `a=1,b=2`. */
export function formatLabels(labels: Labels): string {
  return Object.entries(labels)
    .map(([key, value]) => `${key}=${value}`)
    .join(',')
}

function splitLabel(word: string): [key: string, value: string | null] {
  const split = word.indexOf('=')
  return split < 0 ? [word, null] : [word.slice(0, split), word.slice(split + 1)]
}
