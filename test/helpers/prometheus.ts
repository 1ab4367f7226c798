// A strict parser for the Prometheus text format. It asserts that each metric family is declared
// once, that its lines are contiguous, and that no series is repeated.
import * as assert from 'uvu/assert'

const suffix = /_(?:bucket|sum|count)$/

/** Returns the value of each series, keyed by its name with labels. */
export function readExposition(text: string): Map<string, number> {
  const series = new Map<string, number>()
  const kinds = new Map<string, string>()
  let family = ''
  for (const line of text.trimEnd().split('\n')) {
    const [, word, name = '', rest = ''] = /^# (HELP|TYPE) (\w+) (.+)$/.exec(line) ?? []
    if (word === 'HELP') family = name
    if (word === 'TYPE') {
      assert.is(name, family, line)
      assert.not(kinds.has(name), `${name} appears twice`)
      kinds.set(name, rest)
    }
    if (word) continue
    const [, shown = '', labels = '', value = ''] = /^(\w+)(\{.*\})? (\S+)$/.exec(line) ?? []
    const isHistogram = kinds.get(family) === 'histogram'
    assert.is(isHistogram ? shown.replace(suffix, '') : shown, family, line)
    assert.not(series.has(shown + labels), `${line} appears twice`)
    assert.ok(Number.isFinite(Number(value)), line)
    series.set(shown + labels, Number(value))
  }
  return series
}
