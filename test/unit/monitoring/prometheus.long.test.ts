// Checks the alerting rules and the queries of the Grafana dashboard with Prometheus's own promtool.
import { spawnSync } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { packageRoot } from '../../../src/common/version.ts'
import { healthLines } from '../../../src/daemon/api/metrics.ts'
import { unpackedProgram } from '../../helpers/debian.ts'
import { everyCase } from '../../helpers/fixtures/every-finding.ts'
import { readExposition } from '../../helpers/prometheus.ts'

const test = suite('prometheus')
const dir = mkdtempSync(join(tmpdir(), 'shoal-promtool-'))
const rulesPath = join(packageRoot, 'monitoring/prometheus-alerts.yaml')
test.after(() => rmSync(dir, { recursive: true }))

function promtool(...args: string[]): void {
  const program = unpackedProgram('prometheus', 'usr/bin/promtool')
  const { status, stdout, stderr } = spawnSync(program, args, { encoding: 'utf8' })
  assert.is(status, 0, `${stdout}${stderr}`)
}

/** JSON is valid YAML. */
function writeYaml(name: string, value: object): string {
  writeFileSync(join(dir, name), JSON.stringify(value))
  return join(dir, name)
}

/** Series with one value per minute, and the alerts that must be firing at each point in time. */
interface Scenario {
  series: Record<string, string>
  firing: Record<string, string[]>
}

const onPeers = (name: string, labels: string, values: string) => ({
  [`${name}{job="shoal",instance="p1",${labels}}`]: values,
  [`${name}{job="shoal",instance="p2",${labels}}`]: values,
})
const problem = (code: string, severity: string) =>
  onPeers('shoal_health_detail', `code="${code}",severity="${severity}"`, '1x60')
const latencies = (fast: string) => ({
  'shoal_volume_op_seconds_bucket{volume="db",op="write",le="0.262144"}': fast,
  'shoal_volume_op_seconds_bucket{volume="db",op="write",le="1.048576"}': '0+100x120',
  'shoal_volume_op_seconds_bucket{volume="db",op="write",le="+Inf"}': '0+100x120',
})
const waits = (throttled: string) => ({
  'shoal_volume_op_seconds_sum{volume="db",op="write"}': '0+20x120',
  'shoal_volume_throttled_seconds_total{volume="db"}': throttled,
})
const diskErrors = (badBlocks: string) => ({
  'shoal_store_read_errors_total{disk="1"}': '0x120',
  'shoal_store_bad_blocks_total{disk="1"}': badBlocks,
  'shoal_store_bad_metadata_total{disk="1"}': '0x120',
})

const scenarios: Record<string, Scenario> = {
  'a healthy, busy cluster of two peers': {
    series: {
      ...onPeers('up', '', '1x120'),
      ...onPeers('shoal_control_connected', '', '1x120'),
      ...onPeers('shoal_health_detail', 'code="single_voter",severity="ok"', '1x120'),
      ...onPeers('shoal_policy_available_bytes', 'policy="default"', '1000000-10x120'),
      ...latencies('0+100x120'),
      ...diskErrors('7x120'),
      'shoal_volume_health{volume="db"}': '0x120',
      'shoal_volume_errors_total{volume="db",op="write"}': '3x120',
      'shoal_store_fenced{disk="1"}': '0x120',
    },
    firing: { '30m': [], '2h': [] },
  },
  'an error': {
    series: { ...problem('writes_blocked', 'error'), 'shoal_volume_health{volume="db"}': '2x60' },
    firing: { '0m': [], '2m': ['ShoalHealthError', 'ShoalVolumeBlocked'] },
  },
  'a warning': {
    series: problem('degraded', 'warn'),
    firing: { '9m': [], '11m': ['ShoalHealthWarning'] },
  },
  'a warning that maintenance explains': {
    series: {
      ...problem('degraded', 'warn'),
      ...onPeers('shoal_health_planned', 'code="degraded"', '1x60'),
    },
    firing: { '30m': [] },
  },
  'an error and a warning that follow from another finding': {
    series: {
      ...problem('io_waits', 'error'),
      ...problem('degraded', 'warn'),
      ...onPeers('shoal_health_consequence', 'code="io_waits"', '1x60'),
      ...onPeers('shoal_health_consequence', 'code="degraded"', '1x60'),
    },
    firing: { '30m': [] },
  },
  'lost blocks': {
    series: {
      ...problem('blocks_lost', 'error'),
      'shoal_volume_errors_total{volume="db",op="write"}': '0+5x60',
    },
    firing: { '2m': ['ShoalHealthError', 'ShoalVolumeErrors'] },
  },
  'one peer is unreachable, and the data process of another is down': {
    series: {
      'up{job="shoal",instance="p1"}': '0x60',
      'up{job="shoal",instance="p2"}': '1x60',
      'shoal_control_connected{instance="p2"}': '0x60',
    },
    firing: { '6m': ['ShoalPeerUnreachable', 'ShoalDataProcessDown'] },
  },
  'all peers are unreachable': {
    series: onPeers('up', '', '0x60'),
    firing: { '3m': ['ShoalClusterUnreachable'] },
  },
  'a tenth of the writes is slow': {
    series: latencies('0+90x120'),
    firing: { '10m': [], '20m': ['ShoalVolumeSlow'] },
  },
  'a volume waits at its own limit': {
    series: { ...latencies('0+90x120'), ...waits('0+18x120') },
    firing: { '30m': [] },
  },
  'a volume with a limit is slow for another reason': {
    series: { ...latencies('0+90x120'), ...waits('0+1x120') },
    firing: { '30m': ['ShoalVolumeSlow'] },
  },
  'a peer is stopped for maintenance, and stays down after that has ended': {
    series: {
      'up{job="shoal",instance="p1"}': '1x60',
      'up{job="shoal",instance="p2"}': '1 0x60',
      'shoal_peer_info{job="shoal",instance="p2",peer="two"}': '1 stale',
      'shoal_peer_maintenance{job="shoal",instance="p1",peer="one"}': '1x60',
      'shoal_peer_maintenance{job="shoal",instance="p1",peer="two"}': '1x30 0x30',
    },
    firing: { '29m': [], '40m': ['ShoalPeerUnreachable'] },
  },
  'a policy fills up within a day': {
    series: onPeers('shoal_policy_available_bytes', 'policy="default"', '1000000-1000x120'),
    firing: { '30m': [], '90m': ['ShoalPolicyFillingUp'] },
  },
  'the second site is lost, and returns as a primary': {
    series: {
      'shoal_mirror_late{mirror="m"}': '1x60',
      'shoal_mirror_diverged{mirror="m"}': '0x40 1x20',
      'shoal_backup_failing{volume="db",target="t"}': '1x60',
      'shoal_backup_late{volume="db",target="t"}': '0x60',
    },
    firing: {
      '2m': [],
      '10m': ['ShoalMirrorLate'],
      '50m': ['ShoalBackupFailing', 'ShoalMirrorDiverged', 'ShoalMirrorLate'],
    },
  },
  'a path fails every other minute': {
    series: { 'shoal_path_up{to="p2",address="10.0.1.2:7440"}': '1 0 '.repeat(10).trim() },
    firing: { '5m': [], '15m': ['ShoalPathFlapping'] },
  },
  'a disk fails': {
    series: { ...diskErrors('0 0 1x60'), 'shoal_store_fenced{disk="1"}': '0 0 1x60' },
    firing: { '1m': [], '3m': ['ShoalDiskErrors', 'ShoalStoreFenced'] },
  },
}

test('the rules are valid, and each one has a scenario', () => {
  promtool('check', 'rules', '--lint-fatal', rulesPath)
  const defined = readFileSync(rulesPath, 'utf8').match(/(?<=alert: )\w+/g)!
  const tested = Object.values(scenarios).flatMap(one => Object.values(one.firing).flat())
  assert.equal(defined.toSorted(), [...new Set(tested)].sort())
})

for (const [name, { series, firing }] of Object.entries(scenarios)) {
  test(`${name}: exactly the expected alerts fire, once each, with the label of their cluster`, () => {
    const input_series = Object.entries(series).map(([series, values]) => ({
      series: series.replace('{', '{cluster="a",'),
      values,
    }))
    const promql_expr_test = Object.entries(firing).map(([eval_time, alerts]) => ({
      expr: 'count by (alertname, cluster) (ALERTS{alertstate="firing"})',
      eval_time,
      exp_samples: alerts.map(alert => ({
        labels: `{alertname="${alert}",cluster="a"}`,
        value: 1,
      })),
    }))
    const tests = [{ interval: '1m', input_series, promql_expr_test }]
    promtool('test', 'rules', writeYaml('test.yaml', { rule_files: [rulesPath], tests }))
  })
}

test('every error of the status is a critical alert, every warning a warning, and no notice any', () => {
  const tests = everyCase().map(({ title, finding: { code, health }, status }) => {
    const series = [...readExposition(healthLines(status).join('\n'))]
    const severities = { ok: [], warn: ['warning'], error: ['critical'] }[health]
    return {
      name: title,
      interval: '1m',
      input_series: series.map(([series, value]) => ({ series, values: `${value}x11` })),
      promql_expr_test: [
        {
          expr: `count by (severity) (ALERTS{alertstate="firing",code="${code}"})`,
          eval_time: health === 'error' ? '2m' : '11m',
          exp_samples: severities.map(one => ({ labels: `{severity="${one}"}`, value: 1 })),
        },
      ],
    }
  })
  promtool('test', 'rules', writeYaml('codes.yaml', { rule_files: [rulesPath], tests }))
})

test('every query of the dashboard is valid PromQL', () => {
  const text = readFileSync(join(packageRoot, 'monitoring/grafana-dashboard.json'), 'utf8')
  const { panels } = JSON.parse(text) as { panels: { targets?: { expr: string }[] }[] }
  const rules = panels
    .flatMap(panel => panel.targets ?? [])
    .map(({ expr }, index) => ({
      record: `query_${index}`,
      expr: expr.replaceAll('$__rate_interval', '1m'),
    }))
  assert.ok(rules.length > 0)
  promtool('check', 'rules', writeYaml('queries.yaml', { groups: [{ name: 'panels', rules }] }))
})

test.run()
