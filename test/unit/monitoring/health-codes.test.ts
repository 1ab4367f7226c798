// Takes every health code through the status, the alerts, the metrics and the console, so that none of them
// knows less than another. prometheus.long.test.ts continues from the metrics to the shipped rules.
import { globSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { build } from 'rolldown'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { formatStatus, formatStatusDetails } from '../../../src/cli/format/status.ts'
import { healthCatalog } from '../../../src/common/health-catalog.ts'
import { impacts } from '../../../src/common/health-codes.ts'
import { packageRoot } from '../../../src/common/version.ts'
import { healthLines } from '../../../src/daemon/api/metrics.ts'
import type { AlertTargetRecord } from '../../../src/data/state.ts'
import type { StatusView } from '../../../src/services/cluster/health/status.ts'
import { compareHealth, recipientsOf } from '../../../src/services/monitoring/alerts/changes.ts'
import { messageOf } from '../../../src/services/monitoring/alerts/message.ts'
import { everyCase, marker } from '../../helpers/fixtures/every-finding.ts'
import { readExposition } from '../../helpers/prometheus.ts'

const test = suite('health codes')

/** Returns a function that renders the console's card of the health, as markup with only its classes. */
async function loadCard(): Promise<(status: StatusView) => string> {
  const input = join(packageRoot, 'src/clients/web/panels/health.tsx')
  const transform = { jsx: { runtime: 'automatic', importSource: 'preact' } } as const
  const { output } = await build({ input, transform, write: false })
  const { Health } = await import(`data:text/javascript,${encodeURIComponent(output[0].code)}`)
  const render = (node: unknown): string => {
    if (Array.isArray(node)) return node.map(render).join('')
    if (typeof node !== 'object' || node === null) return typeof node === 'string' ? node : ''
    const { type, props } = node as { type: unknown; props: Record<string, unknown> }
    if (typeof type === 'function') return render(type(props))
    return `<${type} ${props.class ?? ''}>${render(props.children)}</${type}>`
  }
  return status => render(Health({ status }))
}

/** Returns the text that the leader sends, and the targets that receive it. */
function alertOf(status: StatusView): { text: string; to: string[] } {
  const changes = compareHealth({ active: [], silences: [] }, status.reasons, 0)?.changes ?? []
  const targets = ['warn', 'error'].map(name => ({ name, severity: name }) as AlertTargetRecord)
  const sender = { cluster: 'c', peer: 'p1' }
  const { text } = messageOf({ id: '1', time_ms: 0, changes }, sender, status.summary)
  return { text, to: recipientsOf(targets, changes) }
}

test('every finding reaches the status, the alerts, the metrics and the console with its severity', async () => {
  const renderCard = await loadCard()
  for (const { title, finding, status } of everyCase()) {
    const { code, health } = finding
    const label = { ok: 'OK', warn: 'WARNING', error: 'ERROR' }[health]
    assert.ok(formatStatus(status).startsWith(label), title)
    assert.match(formatStatusDetails(status), new RegExp(`${code}: .*${marker}`), title)

    const { text, to } = alertOf(status)
    assert.equal(to, { ok: [], warn: ['warn'], error: ['warn', 'error'] }[health], title)
    for (const part of health === 'ok' ? [] : [label, code, marker]) assert.match(text, part, title)

    const series = readExposition(healthLines(status).join('\n'))
    assert.is(series.get('shoal_health_status'), ['ok', 'warn', 'error'].indexOf(health), title)
    assert.is(series.get(`shoal_health_detail{code="${code}",severity="${health}"}`), 1, title)
    assert.not(series.has(`shoal_health_consequence{code="${code}"}`), title)

    const card = renderCard(status)
    for (const part of [`card health ${health}>`, code, marker]) assert.match(card, part, title)

    // What stops a client must be visible without the details.
    if (impacts[code] !== 'stops_clients' || health !== 'error') continue
    for (const shown of [formatStatus(status), card.split('<details')[0]!]) {
      assert.match(shown, marker, title)
      assert.not.match(shown, 'is working', title)
    }
  }
})

test('the catalog has the severity that the sources raise, and what stops a client is an error', () => {
  const sources = globSync(join(packageRoot, 'src/**/*.ts')).map(path => readFileSync(path, 'utf8'))
  const pattern = /health: ([^\n]*?),\s+code: '(\w+)'/g
  const raised = Map.groupBy(sources.join().matchAll(pattern), match => match[2]!)
  for (const [code, matches] of raised) {
    const health = { error: "'error'", warning: "'warn'", notice: "'ok'" }[healthCatalog[code]![0]]
    assert.match(matches.map(match => match[1]).join(), health, code)
  }
  // The operator has accepted the lost ranges, and a portal is one of several paths.
  const milder = Object.keys(impacts).filter(code => healthCatalog[code]![0] !== 'error')
  assert.equal(milder, ['listen_failed', 'ranges_lost', 'restricted_client'])
})

test.run()
