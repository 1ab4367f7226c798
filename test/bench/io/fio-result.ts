// Defines the workloads of the I/O benchmark, runs fio for one of them and parses its JSON output.
import { tool } from '../../helpers/cluster/demo-cluster.ts'

export interface Shape {
  name: string
  rw: 'randwrite' | 'randread' | 'write' | 'read'
  blockBytes: number
  depth: number
}

export const shapes: Shape[] = [
  { name: '4 KiB random write, QD 1', rw: 'randwrite', blockBytes: 4096, depth: 1 },
  { name: '4 KiB random write, QD 32', rw: 'randwrite', blockBytes: 4096, depth: 32 },
  { name: '4 KiB random read, QD 1', rw: 'randread', blockBytes: 4096, depth: 1 },
  { name: '4 KiB random read, QD 32', rw: 'randread', blockBytes: 4096, depth: 32 },
  { name: '1 MiB write, QD 8', rw: 'write', blockBytes: 2 ** 20, depth: 8 },
  { name: '1 MiB read, QD 8', rw: 'read', blockBytes: 2 ** 20, depth: 8 },
]

export interface Figures {
  iops: number
  bytes_per_s: number
  ops: number
  p50_us: number
  p99_us: number
  p999_us: number
}

/** Runs fio. `target` holds the fio arguments that select the I/O engine and the file or URI. */
export async function measure(
  shape: Shape,
  target: string[],
  seconds: number,
  sizeBytes: number,
): Promise<Figures> {
  return parseFio(await tool('fio', ...fioJob(shape, seconds, sizeBytes), ...target), shape)
}

/** Returns the arguments of fio for a timed workload, without those that select the target. */
export function fioJob(shape: Shape, seconds: number, sizeBytes: number): string[] {
  return [
    '--name=bench',
    `--rw=${shape.rw}`,
    `--bs=${shape.blockBytes}`,
    `--iodepth=${shape.depth}`,
    `--size=${sizeBytes}`,
    '--time_based=1',
    `--runtime=${seconds}`,
    '--randrepeat=0',
    '--output-format=json',
  ]
}

interface FioSide {
  iops: number
  bw_bytes: number
  total_ios: number
  clat_ns: { percentile?: Record<string, number> }
}

export function parseFio(output: string, shape: Shape): Figures {
  // fio may print warnings before the JSON object.
  const document = JSON.parse(output.slice(output.indexOf('{'))) as {
    jobs: { read: FioSide; write: FioSide }[]
  }
  const side = document.jobs[0]![shape.rw.endsWith('write') ? 'write' : 'read']
  const at = (percent: string) => (side.clat_ns.percentile?.[percent] ?? 0) / 1000
  return {
    iops: side.iops,
    bytes_per_s: side.bw_bytes,
    ops: side.total_ios,
    p50_us: at('50.000000'),
    p99_us: at('99.000000'),
    p999_us: at('99.900000'),
  }
}
