// Measures the instructions per I/O of ublk in an emulated guest whose clock advances one
// nanosecond per instruction. Real latencies are meaningless under emulation, but this count is the
// same in every run.

import { join } from 'node:path'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { serverOf, whyNoGuest } from '../../vm/guest.ts'
import { withSection } from './page.ts'

export interface UblkRow {
  /** The server's backend and its method of transferring data. */
  server: string
  shape: string
  /** Thousands of instructions, summed over fio, the kernel and the server. */
  instructions: number
}

const limitSeconds = '600'
export const ublkHeading = '## ublk: instructions per I/O'

/** Runs the measurement. Returns null if no guest can run on this machine. */
export async function measureUblk(): Promise<UblkRow[] | null> {
  const reason = whyNoGuest()
  if (reason) {
    process.stderr.write(`ublk is not measured: ${reason}\n`)
    return null
  }
  const server = serverOf('SHOAL_VM_SERVER', 'shoal-ublk', 'ublk-file', 'release')
  const run = join(import.meta.dirname, '../../vm/run')
  const env = ['--env', `SHOAL_VM_SERVER=${server}`]
  return readRows(await tool(run, 'ublk-icount', '--icount', '--limit', limitSeconds, ...env))
}

/** Parses the lines `variant depth:size:direction thousands` of test/vm/scripts/ublk-icount.sh. */
export function readRows(output: string): UblkRow[] {
  const found = output.matchAll(/^(\S+) (\d+):(\d+)k:(read|write) ([\d.]+)$/gm)
  return [...found].map(([, server, depth, kib, direction, thousands]) => ({
    server: server!.replace('-', ', ').replace('-', ' '),
    shape: `${kib} KiB random ${direction}, QD ${depth}`,
    instructions: Number(thousands),
  }))
}

export function ublkSection(rows: UblkRow[] | null): string {
  const shapes = [...new Set(rows?.map(row => row.shape))]
  const servers = [...new Set(rows?.map(row => row.server))]
  const cell = (server: string, shape: string) =>
    rows?.find(row => row.server === server && row.shape === shape)?.instructions.toFixed(1) ?? ''
  const table = [
    `| | ${servers.join(' | ')} |`,
    `|---|${servers.map(() => '--:|').join('')}`,
    ...shapes.map(shape => `| ${[shape, ...servers.map(one => cell(one, shape))].join(' | ')} |`),
  ]
  return `${ublkHeading}

The figures are thousands of instructions of fio, the kernel and the server together, counted in an
emulated guest (Linux 6.12). The server is \`native/crates/ublk/examples/ublk-file\`, which either
discards data (null) or keeps it in an in-memory file. Replication is not included.

${rows ? table.join('\n') : 'Not measured.'}
`
}

/** Returns the page with its ublk section replaced, or appended if there is none. */
export function withUblkSection(page: string, rows: UblkRow[] | null): string {
  return withSection(page, ublkHeading, ublkSection(rows))
}
