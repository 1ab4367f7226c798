// Reads the SMART data of a drive by running `smartctl --json` (smartmontools 7.0 or later), and
// reduces the NVMe, ATA and SCSI forms to one. `DiskHealthMonitor` calls it.
import { existsSync } from 'node:fs'
import { realpath } from 'node:fs/promises'
import { basename, dirname } from 'node:path'
import { type DiskHealth, unknownHealth } from '../common/disk-health.ts'
import { runBounded, statDisk } from '../common/os/unresponsive.ts'

/** The result of one attempt. `asleep` means that the drive was left in standby and not read. */
export type SmartReading = { health: DiskHealth; whyUnknown: string | null } | 'asleep'

interface Attribute {
  id?: number
  name?: string
  value?: number
  raw?: { string?: string }
}

interface Statistic {
  offset?: number
  value?: number
  flags?: { valid?: boolean }
}

/** The parts of the output that are used. Every one of them may be missing. */
interface Report {
  smartctl?: { exit_status?: number; messages?: { string?: string }[] }
  /**
   * The family of the drive, which is present only if the drive is in smartctl's database. Other
   * drives get default attribute names.
   */
  model_family?: string
  smart_status?: { passed?: boolean }
  temperature?: { current?: number }
  power_on_time?: { hours?: number }
  nvme_smart_health_information_log?: Record<string, number>
  ata_smart_attributes?: { table?: Attribute[] }
  ata_device_statistics?: { pages?: { number?: number; table?: Statistic[] }[] }
  scsi_percentage_used_endurance_indicator?: number
  scsi_grown_defect_list?: number
  scsi_error_counter_log?: Record<string, { total_uncorrected_errors?: number }>
}

/** The Percentage Used Endurance Indicator in the Device Statistics log of ATA (ACS-3, A.5). */
const enduranceStatistic = { page: 7, offset: 8 }
/**
 * The exit status that smartctl is configured to return for a sleeping drive. No other failure sets both of
 * the lowest bits of the exit status.
 */
const asleepStatus = 3
const options = [
  '--json=c',
  `--nocheck=standby,${asleepStatus}`,
  '--info',
  '--health',
  '--attributes',
  '--log=error',
  `--log=devstat,${enduranceStatistic.page}`,
]
const timeoutMs = 60_000
/** The bit of NVMe's critical warning field that reports the temperature. */
const nvmeTemperatureWarning = 0x02
const nvmeReliabilityWarning = 0x04
/**
 * The vendor attributes that are known to count down from 100. Neither an ID nor a name has one
 * meaning: `Media_Wearout_Indicator` counts down on Intel's drives, and up on those of WD.
 */
const ataLifeLeft = [
  { family: /^Samsung based SSDs/, id: 177, name: 'Wear_Leveling_Count' },
  { family: /^Intel /, id: 233, name: 'Media_Wearout_Indicator' },
  { family: /^(Crucial|Micron)/, id: 202, name: 'Percent_Lifetime_Remain' },
]
const ataSpare = [{ family: /./, id: 232, name: 'Available_Reservd_Space' }]
/**
 * The names that smartctl's drive database (drivedb.h) gives to the counts of reallocated sectors (5),
 * uncorrectable errors (187) and pending sectors (197). It has other names for the drives that use one of
 * those IDs for something harmless, such as corrected errors.
 */
const ataErrors = new Set([
  ...['Reallocated_Sector_Ct', 'Reallocated_Block_Count', 'Reallocate_NAND_Blk_Cnt'],
  ...['Retired_Block_Count', 'Later_Bad_Block', 'New_Bad_Blk_Cnt', 'Runtime_Bad_Block'],
  ...['Reported_Uncorrect', 'Reported_UE_Counts', 'Total_Unc_NAND_Reads'],
  ...['Uncorrectable_ECC_Ct', 'Uncorrectable_Error_Cnt'],
  ...['Current_Pending_Sector', 'Current_Pending_ECC_Cnt', 'Pending_Sector_Count'],
  ...['Total_Pending_Sectors', 'Read_Failure_Blk_Ct', 'Total_Unc_Read_Failures'],
])
/** At other IDs those names can mean something else: `Runtime_Bad_Block` (183) counts errors of the link. */
const ataErrorIds = [5, 187, 197]

/**
 * Reads the drive that holds the disk at `path`. It never fails: without data the health is
 * unknown.
 */
export async function readSmart(path: string): Promise<SmartReading> {
  const drive = await findDrive(path).catch(() => null)
  if (drive === null) return unknown('it is not a block device')
  const env = { ...process.env, LC_ALL: 'C' }
  const ending = await runBounded('smartctl', [...options, drive], timeoutMs, env)
  if (ending === 'missing') return unknown('smartctl is not installed (smartmontools)')
  // The exit status is a bit mask that is also nonzero for a drive that has logged an error.
  return ending === 'hung' ? unknown('smartctl timed out') : parseSmart(ending.stdout)
}

/** Returns the device node of the whole drive, or null if `path` is not a block device. */
async function findDrive(path: string): Promise<string | null> {
  if (!(await statDisk(path))?.isBlockDevice()) return null
  const device = await realpath(path)
  const entry = `/sys/class/block/${basename(device)}`
  if (!existsSync(`${entry}/partition`)) return device
  return `/dev/${basename(dirname(await realpath(entry)))}`
}

/** Interprets the output of smartctl. */
export function parseSmart(text: string): SmartReading {
  try {
    const report = JSON.parse(text) as Report
    if (report.smartctl?.exit_status === asleepStatus) return 'asleep'
    const health = healthOf(report)
    const why = report.smartctl?.messages?.[0]?.string ?? 'the drive reports no SMART status'
    return { health, whyUnknown: health.verdict === 'unknown' ? why : null }
  } catch {
    return unknown('the output of smartctl is not understood; version 7.0 or later is required')
  }
}

function unknown(whyUnknown: string): SmartReading {
  return { health: unknownHealth, whyUnknown }
}

function healthOf(report: Report): DiskHealth {
  const nvme = report.nvme_smart_health_information_log
  const attributes = (report.ata_smart_attributes?.table ?? []).filter(
    ({ id = 0, name = '' }) => ataErrorIds.includes(id) && ataErrors.has(name),
  )
  const errors = [
    nvme?.media_errors,
    // The numeric raw value can pack several counters; its text starts with the relevant one.
    ...attributes.map(one => Number.parseInt(one.raw?.string ?? '', 10)),
    report.scsi_grown_defect_list,
    ...Object.values(report.scsi_error_counter_log ?? {}).map(one => one.total_uncorrected_errors),
  ].flatMap(value => count(value) ?? [])
  // Emulated drives report zero for both the spare and its threshold, and for the temperature.
  const hasNvmeSpare = nvme?.available_spare || nvme?.available_spare_threshold
  const nvmeSpare = hasNvmeSpare ? count(nvme?.available_spare) : null
  return {
    verdict: verdictOf(report),
    wear_percent: wearOf(report),
    spare_percent: nvme ? nvmeSpare : percentLeft(report, ataSpare),
    temperature_celsius: count(report.temperature?.current) || null,
    media_errors: errors.length > 0 ? errors.reduce((sum, one) => sum + one) : null,
    new_media_errors: null,
    power_on_hours: count(report.power_on_time?.hours),
  }
}

/**
 * Returns the percentage of a drive's endurance that is used, or null if it is unknown. smartctl's
 * own `endurance_used` is not used, because it also guesses from attribute names.
 */
function wearOf(report: Report): number | null {
  const { page, offset } = enduranceStatistic
  const table = report.ata_device_statistics?.pages?.find(one => one.number === page)?.table
  const standard =
    report.nvme_smart_health_information_log?.percentage_used ??
    report.scsi_percentage_used_endurance_indicator ??
    table?.find(one => one.offset === offset && one.flags?.valid)?.value
  const left = percentLeft(report, ataLifeLeft)
  return count(standard) ?? (left === null ? null : 100 - left)
}

function percentLeft(report: Report, known: typeof ataLifeLeft): number | null {
  const wanted = known.find(one => one.family.test(report.model_family ?? ''))
  const table = report.ata_smart_attributes?.table ?? []
  const found = wanted && table.find(one => one.id === wanted.id && one.name === wanted.name)
  const value = count(found?.value)
  return value !== null && value <= 100 ? value : null
}

function verdictOf(report: Report): DiskHealth['verdict'] {
  const passed = report.smart_status?.passed
  if (passed !== false) return passed === true ? 'ok' : 'unknown'
  const nvme = report.nvme_smart_health_information_log
  if (!nvme?.critical_warning) return 'failing'
  // Many drives set this bit merely because they have reached their rated endurance, which equal
  // replicas do together. A lack of spare blocks has a bit of its own.
  const wornBit = (nvme.percentage_used ?? 0) >= 100 ? nvmeReliabilityWarning : 0
  const warning = nvme.critical_warning & ~wornBit
  if (warning === 0) return 'ok'
  return warning === nvmeTemperatureWarning ? 'too_hot' : 'failing'
}

function count(value: unknown): number | null {
  return Number.isSafeInteger(value) && (value as number) >= 0 ? (value as number) : null
}
