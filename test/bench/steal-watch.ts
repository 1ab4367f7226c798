// A virtual machine loses its cores to the host now and then, for milliseconds: more than a read takes.
// This tells which of fio's requests fell into times at which it did not.
import { readFileSync } from 'node:fs'

const windowMs = 200

export class StealWatch {
  /** In ms since 1970: from, to. */
  readonly #calm: [number, number][] = []
  readonly #timer: NodeJS.Timeout

  /** `cores`: as /proc/stat names them; `cpu` is all. */
  constructor(cores: string) {
    let last = { atMs: Date.now(), ticks: stolenTicks(cores) }
    this.#timer = setInterval(() => {
      const now = { atMs: Date.now(), ticks: stolenTicks(cores) }
      if (now.ticks === last.ticks) this.#calm.push([last.atMs, now.atMs])
      last = now
    }, windowMs)
  }

  static settings(log: string): string[] {
    return [`--write_lat_log=${log}`, '--log_unix_epoch=1']
  }

  /** Latencies in ms of a fio that had these `settings`, and has ended. */
  undisturbed(log: string): number[] {
    const lines = readFileSync(`${log}_clat.1.log`, 'utf8').trim().split('\n')
    return lines.flatMap(line => {
      const [atMs = 0, ns = 0] = line.split(',').map(Number)
      return this.#calm.some(([from, to]) => from <= atMs && atMs < to) ? [ns / 1e6] : []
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
