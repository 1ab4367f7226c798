// Renders docs/internals/performance.md from a benchmark report, and preserves its hand-written
// sections.
import type { Report, Row } from './main.ts'
import type { StartRow, StoreRow } from './store-alone.ts'

/** The section that `npm run bench -- --against REV --doc` writes. */
export const comparisonHeading = '## Against an earlier revision'

/** The section whose results `npm run bench -- --part peers --doc` writes. */
export const cephHeading = '## Against Ceph RBD'

export function performancePage(report: Report): string {
  return `# Performance

\`npm run bench -- --doc\` generates this page. Each workload ran for ${report.seconds} s on one machine with
${report.cores} cores (${report.processor}, Linux ${report.kernel}).

- **Raw disk**: fio with io_uring and O_DIRECT, and O_DSYNC for writes.
- **qemu-nbd**: the raw disk's file served with the same flags, without replication,
  checksums or network.
- **Head**: the volume below, with requests generated inside the peer by \`shoal bench\`,
  so without a client or NBD.
- **Volume**: fio over NBD on a unix socket, against three peers and three replicas on one machine and disk.
  Every write is on stable media of all three replicas before it is acknowledged.

| | raw disk | qemu-nbd | head | volume | share | p50 | p99 | p99.9 | CPU per I/O | bytes written per byte |
|---|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|
${report.rows.map(tableRow).join('\n')}

Throughput is in IOPS, or in MB/s for 1 MiB. Share is the volume's throughput divided by the raw disk's.
Latencies are those that the client sees. CPU covers all processes of the three peers, and bytes
written cover all three replicas, including logs and folding.

Each data process had a budget of ${mebibytes(report.memory.budget_bytes)} MiB for data and tables.
The peak resident size, with code and stacks, was ${mebibytes(report.memory.peak_bytes)} MiB.

## A single store

One thread drives one store on the same disk, without network or replication.
A write counts once it is durable.

| | one store | p50 | p99 | p99.9 | CPU per I/O |
|---|--:|--:|--:|--:|--:|
${report.store.loads.map(storeRow).join('\n')}

Startup time after writing one block to each of 400,000 chunks, which maximizes the index
for that amount of data:

| | time | root read | index pages | log read | blocks found in the log | index in memory |
|---|--:|--:|--:|--:|--:|--:|
${report.store.starts.map(startRow).join('\n')}

${startRates(report.store.starts)}
`
}

/** Derives rates from two starts that differ only in the log that they replay. */
function startRates([empty, replayed]: StartRow[]): string {
  if (!empty || !replayed) return ''
  const seconds = ((replayed.ms - empty.ms) / 1000) * (2 ** 30 / replayed.log_bytes)
  return `Startup takes ${seconds.toFixed(1)} s per GiB of log.`
}

function tableRow(row: Row): string {
  const isLarge = row.shape.startsWith('1 MiB')
  const rate = (figures: Row['raw']) =>
    isLarge ? `${Math.round(figures.bytes_per_s / 1e6)} MB/s` : `${Math.round(figures.iops)}`
  return [
    '',
    row.shape,
    rate(row.raw),
    rate(row.plain),
    rate(row.head),
    rate(row.nbd),
    row.share.toFixed(2),
    micros(row.nbd.p50_us),
    micros(row.nbd.p99_us),
    micros(row.nbd.p999_us),
    micros(row.cpu_us_per_op),
    row.write_amplification === null ? '' : row.write_amplification.toFixed(1),
    '',
  ]
    .join(' | ')
    .trim()
}

function storeRow(row: StoreRow): string {
  const rate = row.name.startsWith('1 MiB')
    ? `${Math.round(row.bytes_per_s / 1e6)} MB/s`
    : `${Math.round(row.iops)}`
  const times = [row.p50_us, row.p99_us, row.p999_us, row.cpu_us_per_op].map(micros)
  return `| ${[row.name, rate, ...times].join(' | ')} |`
}

function startRow(row: StartRow): string {
  const mib = (bytes: number) => `${mebibytes(bytes)} MiB`
  const cells = [
    row.start,
    `${Math.round(row.ms)} ms`,
    mib(row.root_bytes),
    row.index_pages,
    mib(row.log_bytes),
    row.dirty_blocks,
    mib(row.index_memory_bytes),
  ]
  return `| ${cells.join(' | ')} |`
}

function mebibytes(bytes: number): number {
  return Math.round(bytes / 2 ** 20)
}

function micros(us: number): string {
  return us >= 10_000 ? `${(us / 1000).toFixed(1)} ms` : `${Math.round(us)} µs`
}

/** The heading of the hand-written section, which is preserved when the page is regenerated. */
export const causesHeading = '## Where the time goes'

/** Returns `page` followed by the sections of the old page, `before`, that have these headings. */
export function withKept(page: string, before: string, headings: string[]): string {
  const sections = headings.flatMap(heading => {
    const start = before.indexOf(heading)
    if (start < 0) return []
    const next = before.indexOf('\n## ', start)
    return [before.slice(start, next < 0 ? undefined : next).trimEnd()]
  })
  return `${[page.trimEnd(), ...sections].join('\n\n')}\n`
}

/** Returns `page` with `section` in place of the one with this heading, or else appended. */
export function withSection(page: string, heading: string, section: string): string {
  const start = page.indexOf(heading)
  const before = start < 0 ? `${page.trimEnd()}\n\n` : page.slice(0, start)
  const next = start < 0 ? -1 : page.indexOf('\n## ', start)
  const after = next < 0 ? '' : page.slice(next)
  return `${before}${section}${after}`
}
