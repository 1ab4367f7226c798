// Finds the spikes of a latency, which the charts mark and offer to explain.

/**
 * How many times as high as the lower quartile of its line a spike is, and its least height in
 * microseconds.
 */
const spike = { factor: 4, usMin: 1_000 }
const spikesMax = 6

/** A point of a line that stands out. */
export interface Spike {
  line: number
  index: number
  value: number
}

/** Returns the highest local maxima that stand out from their line, in the order of time. */
export function spikesOf(lines: readonly (readonly (number | null)[])[]): Spike[] {
  const all = lines.flatMap((values, line) => {
    const known = values.filter(value => value !== null).sort((a, b) => a - b)
    const least = Math.max(spike.usMin, spike.factor * known[Math.floor((known.length - 1) / 4)]!)
    return values.flatMap((value, index) => {
      const isPeak =
        value !== null && value > (values[index - 1] ?? 0) && value >= (values[index + 1] ?? 0)
      return isPeak && value >= least ? { line, index, value } : []
    })
  })
  const byTime = Map.groupBy(
    all.sort((a, b) => b.value - a.value),
    one => one.index,
  )
  const highest = [...byTime.values()].map(same => same[0]!).slice(0, spikesMax)
  return highest.sort((a, b) => a.index - b.index)
}
