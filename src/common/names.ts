// The naming rule shared by volumes, snapshots, policies, peers and clusters.
import { ShoalError } from './errors.ts'

/** The most characters in a name. */
export const nameLengthMax = 63

const nameRule = /^[a-z0-9][a-z0-9._-]{0,62}$/

/** Returns true if `text` is a valid name. */
export function isName(text: string): boolean {
  return nameRule.test(text)
}

/**
 * Returns `text` if it is a valid name. `kind`, such as "volume", appears in the error message.
 * @throws ShoalError `usage`, with a valid alternative if one can be derived.
 */
export function checkName(kind: string, text: string): string {
  if (isName(text)) return text
  throw new ShoalError('usage', `invalid ${kind} name "${text}"`, {
    why: 'a name has 1 to 63 characters from a-z 0-9 . _ - and starts with a letter or digit',
    next: suggestName(text),
    data: { concerns: 'name' },
  })
}

/** Whether `text` refers to a snapshot rather than to a volume. It may still be malformed. */
export function isSnapshotName(text: string): boolean {
  return text.includes('@')
}

/**
 * Splits `VOLUME@SNAPSHOT` into its two names.
 * @throws ShoalError `usage` if the text has another form, or if a name is invalid.
 */
export function parseSnapshotName(text: string): { volume: string; snapshot: string } {
  const [volume, snapshot, ...rest] = text.split('@')
  if (!volume || !snapshot || rest.length > 0) {
    throw new ShoalError('usage', `invalid snapshot name "${text}"`, {
      next: `use the form VOLUME@NAME, for example ${volume && isName(volume) ? volume : 'db0'}@monday`,
    })
  }
  if (/~\d+$/.test(volume)) {
    throw new ShoalError('usage', `${text} can only be listed, cloned and deleted`, {
      next: `omit the ID; or, if its volume was deleted: shoal volume clone ${text} NAME`,
    })
  }
  return { volume: checkName('volume', volume), snapshot: checkName('snapshot', snapshot) }
}

/** Like `parseSnapshotName`, but also accepts `VOLUME~ID@SNAPSHOT`, whose `volume` includes the ID. */
export function parseSnapshotHandle(text: string): { volume: string; snapshot: string } {
  const { snapshot } = parseSnapshotName(text.replace(/~\d+@/, '@'))
  return { volume: text.split('@')[0]!, snapshot }
}

/** Returns true if a volume may be given this name. */
export function isNewVolumeName(text: string): boolean {
  return isName(text) && !/-part\d+$/.test(text)
}

/**
 * Returns `text` if a volume may be given this name.
 * @throws ShoalError `usage` if it is invalid, or could be the link to a partition of another volume.
 */
export function checkNewVolumeName(text: string): string {
  if (isNewVolumeName(checkName('volume', text))) return text
  throw new ShoalError('usage', `invalid volume name "${text}"`, {
    why: 'names that end in -part and a number are reserved for the partitions of volumes',
    next: `try ${text.replace(/-part(\d+)$/, '_part$1')}`,
    data: { concerns: 'name' },
  })
}

function suggestName(text: string): string | null {
  const repaired = text
    .toLowerCase()
    .replace(/[^a-z0-9._-]+/g, '-')
    .replace(/^[^a-z0-9]+/, '')
    .slice(0, nameLengthMax)
  return isName(repaired) ? `try ${repaired}` : null
}

/** Returns a time in UTC as `20300131-140000`, so that names sort by it. */
export function timeStamp(ms: number): string {
  return new Date(ms).toISOString().slice(0, 19).replace(/[-:]/g, '').replace('T', '-')
}
