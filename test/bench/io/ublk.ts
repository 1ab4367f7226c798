// Measures the instructions per I/O of ublk in an emulated guest whose clock advances one
// nanosecond per instruction. Real latencies are meaningless under emulation, but this count is the
// same in every run.

import { runWithCluster } from '../../vm/cluster.ts'
import { whyNoGuest } from '../../vm/guest.ts'
import { withSection } from './page.ts'

export interface UblkRow {
  shape: string
  /** Thousands of instructions, summed over fio, the kernel and the server. */
  instructions: number
}

export const ublkHeading = '## ublk: instructions per I/O'

/** Runs the measurement. Returns null if no guest can run on this machine. */
export async function measureUblk(): Promise<UblkRow[] | null> {
  const reason = whyNoGuest()
  if (reason) {
    process.stderr.write(`ublk is not measured: ${reason}\n`)
    return null
  }
  const shape = { peers: 1, disks: 1, volumeSize: '16MiB' }
  const options = { countsInstructions: true, limitSeconds: 1_200 }
  return readRows(await runWithCluster('ublk-icount', shape, options))
}

/** Parses the lines `depth:size:direction thousands` of test/vm/scripts/ublk-icount.sh. */
export function readRows(output: string): UblkRow[] {
  const found = output.matchAll(/^(\d+):(\d+)k:(read|write) ([\d.]+)$/gm)
  return [...found].map(([, depth, kib, direction, thousands]) => ({
    shape: `${kib} KiB random ${direction}, QD ${depth}`,
    instructions: Number(thousands),
  }))
}

export function ublkSection(rows: UblkRow[] | null): string {
  const table = [
    '| request | thousands of instructions |',
    '|---|--:|',
    ...(rows ?? []).map(row => `| ${row.shape} | ${row.instructions.toFixed(1)} |`),
  ]
  return `${ublkHeading}

The figures are the instructions of fio, the kernel and the data process together, counted in an
emulated guest (Linux 6.12). The volume has one replica on tmpfs, and the data process does not poll.

${rows ? table.join('\n') : 'Not measured.'}
`
}

/** Returns the page with its ublk section replaced, or appended if there is none. */
export function withUblkSection(page: string, rows: UblkRow[] | null): string {
  return withSection(page, ublkHeading, ublkSection(rows))
}
