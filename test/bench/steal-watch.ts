// Filters fio's latency log by CPU steal time. A hypervisor can deschedule a virtual machine for
// milliseconds, which is longer than a read takes, so the resync benchmark also reports the
// requests that were unaffected.
import { readFileSync } from 'node:fs'

const windowMs = 200

export class StealWatch {
  /** The intervals without steal time, as [from, to] in Unix milliseconds. */
  readonly #undisturbed: [number, number][] = []
  readonly #timer: NodeJS.Timeout

  /** `cores` is a row name of /proc/stat; `cpu` means all cores. */
  constructor(cores: string) {
    let last = { atMs: Date.now(), ticks: stolenTicks(cores) }
    this.#timer = setInterval(() => {
      const now = { atMs: Date.now(), ticks: stolenTicks(cores) }
      if (now.ticks === last.ticks) this.#undisturbed.push([last.atMs, now.atMs])
      last = now
    }, windowMs)
  }

  static settings(log: string): string[] {
    return [`--write_lat_log=${log}`, '--log_unix_epoch=1']
  }

  /** Returns the unaffected latencies, in ms, of a finished fio run that used `settings`. */
  undisturbed(log: string): number[] {
    const lines = readFileSync(`${log}_clat.1.log`, 'utf8').trim().split('\n')
    return lines.flatMap(line => {
      const [atMs = 0, ns = 0] = line.split(',').map(Number)
      return this.#undisturbed.some(([from, to]) => from <= atMs && atMs < to) ? [ns / 1e6] : []
    })
  }

  stop(): void {
    clearInterval(this.#timer)
  }
}

function stolenTicks(cores: string): string | undefined {
  const rows = readFileSync('/proc/stat', 'utf8').split('\n')
  return rows.find(row => row.startsWith(`${cores} `))?.split(/ +/)[8]
}
