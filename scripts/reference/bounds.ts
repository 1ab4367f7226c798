// Lists the bounds that an operator can reach, with the values of the constants that enforce them.

import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { arrayBounds, mapBounds, stringBounds } from '../../src/api/request-bounds.ts'
import { uploadSilenceFactor } from '../../src/api/request-input.ts'
import { shardLimits } from '../../src/common/erasure-code.ts'
import { inputBytesMax } from '../../src/common/os/bounded-input.ts'
import { nestingMax } from '../../src/common/parsed-input.ts'
import { formatSize } from '../../src/common/units.ts'
import { packageRoot } from '../../src/common/version.ts'
import { defaultLimits } from '../../src/services/remote-api/listener.ts'
import { groupVolumesMax } from '../../src/state/schedules/records.ts'
import { table } from './table.ts'

const limitsPath = 'native/crates/state/src/limits.rs'

/** The constants of `limitsPath` that count objects, each with what it counts. */
const counts: Record<string, string> = {
  PEERS_MAX: 'Peers',
  DISKS_MAX: 'Disks',
  POLICIES_MAX: 'Policies',
  REPLICAS_MAX: 'Replicas of a policy',
  PGS_TOTAL_MAX: 'Placement groups in all policies',
  VOLUMES_MAX: 'Volumes',
  LABELS_MAX: 'Labels of a volume',
  ATTACHMENTS_MAX: 'Peers that attach one shared volume',
  SNAPSHOTS_MAX: 'Snapshots in the cluster',
  SNAPSHOTS_PER_VOLUME_MAX: 'Snapshots of one volume',
  ANCESTORS_MAX: 'Generations of clones of clones, without a flatten',
  SCHEDULES_MAX: 'Snapshot schedules of one volume',
  REMOTES_MAX: 'Backup targets, and remotes of mirrors, each',
  MIRRORS_MAX: 'Mirrors',
  MIRROR_VOLUMES_MAX: 'Volumes of one mirror',
  ISCSI_TARGETS_MAX: 'iSCSI exports',
  GATEWAYS_MAX: 'Gateways of one iSCSI export',
  FORMER_NAMES_MAX: 'Reserved names of deleted or renamed volumes',
  HOSTS_MAX: 'Hosts',
  SERVICES_MAX: 'Services, shares and NVMe exports together',
  CANDIDATES_MAX: 'Peers of one service, share or NVMe export',
  TOKENS_MAX: 'API tokens, and join tokens, each',
  GRANTS_MAX: 'Grants of one restricted client',
  ALERT_TARGETS_MAX: 'Alert targets',
}

const number = (value: number) => value.toLocaleString('en-US')

/**
 * Returns the value of a constant of `limitsPath`.
 * @throws Error unless it is a number, or a number that is shifted to the left.
 */
function stateLimit(name: string): number {
  const source = readFileSync(join(packageRoot, limitsPath), 'utf8').replace(/(?<=\d)_(?=\d)/g, '')
  const match = new RegExp(`const ${name}: \\w+ = (\\d+)(?: << (\\d+))?;`).exec(source)
  if (!match) throw new Error(`${limitsPath} has no number ${name}: update ${import.meta.filename}`)
  return Number(match[1]) * 2 ** Number(match[2] ?? 0)
}

/** Returns the paragraphs and tables of the page, in Markdown. */
export function boundsSections(): string[] {
  const { dataMin, dataMax, parityMin, parityMax } = shardLimits
  const objects = [
    ...Object.entries(counts).map(([name, item]) => [item, number(stateLimit(name))]),
    ['Volumes of one group schedule', number(groupVolumesMax)],
    ['Size of a volume', formatSize(stateLimit('VOLUME_BYTES_MAX'))],
    [
      'Erasure code',
      `${dataMin} to ${dataMax} data shards, and ${parityMin} to ${parityMax} parity shards`,
    ],
    [
      'Name of a volume, policy, peer or cluster',
      `${stateLimit('NAME_BYTES_MAX')} characters from \`a-z 0-9 . _ -\`, starting with a letter or digit`,
    ],
    ['Value of a label', `${stateLimit('TEXT_BYTES_MAX')} bytes`],
  ]
  const inputs = [
    [
      'A field of an API request, unless the [OpenAPI document](../openapi.json) has another bound',
      `${number(stringBounds.maxLength)} characters, a list of ${number(arrayBounds.maxItems)} entries, or a map of ${mapBounds.maxProperties}`,
    ],
    [
      'A file of keys, tokens, credentials or certificates, `shoal.toml`, and a secret on standard input',
      formatSize(inputBytesMax.small),
    ],
    [
      'A cluster file, the files that it names, and the input of a hook or a driver',
      formatSize(inputBytesMax.document),
    ],
    ['A topology or a plan of `shoal placement plan`', formatSize(inputBytesMax.topology)],
    ['The nesting of JSON or TOML', `${nestingMax} levels`],
    [
      'The time for the body of a request over HTTPS',
      `${defaultLimits.requestMs / 1000} s for each MiB that its route allows. An upload may last any time, but not pause for ${(uploadSilenceFactor * defaultLimits.requestMs) / 60_000} minutes.`,
    ],
  ]
  return [
    'Shoal refuses a request that would exceed one of these bounds. The clusters that [have been tested](../operating/limits.md#size) are much smaller.',
    '## Objects',
    table(['item', 'maximum'], objects),
    '## Input',
    'Text files may be in UTF-8, or in UTF-16 with a byte order mark. Any other encoding is refused.',
    table(['input', 'maximum'], inputs),
  ]
}
