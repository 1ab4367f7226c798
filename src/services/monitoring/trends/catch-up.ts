// Copies the periods that this recorder lacks from another one. That fills the gap of its own downtime, and
// gives the successor of a lost server the whole past (docs/internals/health.md).
import type { Period, Stamp, Tier } from './period.ts'
import type { CallDatabase } from './store.ts'

/**
 * A request for the periods that begin from `from_ms` to `to_ms`. Without a tier, it only lists
 * them.
 */
export interface PeriodQuery {
  from_ms: number
  to_ms: number
  tier?: Tier | undefined
}

/** The reply to a `PeriodQuery`. The `periods` are the newest ones, as many as fit. */
export interface PeriodReply {
  stamps: Stamp[]
  periods: Period[]
}

/** The number of figures from which a reply takes no further period. */
const figuresMax = 2_000

/** Answers the request of another recorder. */
export async function offerPeriods(call: CallDatabase, query: PeriodQuery): Promise<PeriodReply> {
  const stamps = await call('stamps', query.from_ms, query.to_ms)
  if (query.tier === undefined) return { stamps, periods: [] }
  const periods: Period[] = []
  let figures = 0
  for (const { tier, time_ms } of stamps.filter(one => one.tier === query.tier)) {
    if (figures >= figuresMax) break
    const period = await call('whole', tier, time_ms)
    if (period) periods.push(period)
    figures += period?.figures.length ?? 0
  }
  return { stamps: [], periods }
}

/** The most periods that one request asks for. */
const batchMax = 120

/**
 * Copies what the recorder behind `ask` has more completely from `from_ms` to `to_ms`, newest first. It stops
 * after about `figuresBudget` figures.
 * @returns How many periods it has copied, and whether that was all.
 */
export async function copyPeriods(
  call: CallDatabase,
  ask: (query: PeriodQuery) => Promise<PeriodReply>,
  span: Omit<PeriodQuery, 'tier'>,
  figuresBudget = 100 * figuresMax,
): Promise<{ copied: number; isComplete: boolean }> {
  const { stamps } = await ask(span)
  const positions = new Map(stamps.map((one, at) => [`${one.tier} ${one.time_ms}`, at]))
  const positionOf = (one: Stamp) => positions.get(`${one.tier} ${one.time_ms}`)!
  let wanted = await call('lacking', stamps)
  let [copied, figures] = [0, 0]
  while (wanted.length > 0 && figures < figuresBudget) {
    const { tier, time_ms: to_ms } = wanted[0]!
    const first = positionOf(wanted[0]!)
    // A request names a span, so it covers only periods that follow one another at the other recorder.
    const run = wanted
      .slice(0, batchMax)
      .filter((one, at) => one.tier === tier && positionOf(one) === first + at)
    const from_ms = run.at(-1)!.time_ms
    const { periods } = await ask({ tier, from_ms, to_ms })
    await call('put', periods)
    const reachedMs = periods.at(-1)?.time_ms ?? from_ms
    const rest = wanted.slice(run.filter(one => one.time_ms >= reachedMs).length)
    // A full database drops its oldest periods, and must not fetch still older ones.
    wanted =
      (await call('lacking', rest.slice(0, 1))).length > 0 ? rest : await call('lacking', rest)
    copied += periods.length
    figures += periods.reduce((sum, one) => sum + one.figures.length, 0)
  }
  return { copied, isComplete: wanted.length === 0 }
}
