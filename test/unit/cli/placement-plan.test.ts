// Tests `shoal placement plan`, which works from files and needs no daemon.
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { formatEstimate } from '../../../src/cli/format/placement.ts'
import { before } from '../../helpers/before.ts'
import { runShoal } from '../../helpers/run-shoal.ts'

/** The number of commands to run in parallel. Most of their time is Node's start-up. */
const concurrency = 3

const cli = suite<{ dir: string }>('placement plan')

before(cli, context => {
  context.dir = mkdtempSync(join(tmpdir(), 'shoal-plan-'))
})
cli.after(context => rmSync(context.dir, { recursive: true }))

interface Disk {
  id: number
  peer: string
  rack: string
  weight: number
  [more: string]: unknown
}

function disks(count: number): Disk[] {
  return Array.from({ length: count }, (_, i) => ({
    id: i + 1,
    peer: `p${i + 1}`,
    rack: `r${i >> 1}`,
    weight: 4,
  }))
}

function file(dir: string, name: string, value: unknown): string {
  const path = join(dir, name)
  writeFileSync(path, typeof value === 'string' ? value : JSON.stringify(value))
  return path
}

const policies = [{ name: 'a', copies: 3, domain: 'rack', pgs: 64 }]

/** Runs the command with no daemon available. */
function plan(...args: string[]) {
  return runShoal(['placement', 'plan', ...args], { env: { SHOAL_SERVER: 'unix:/none' } })
}

cli('plans from a topology file, and accepts its own output as --previous', async ({ dir }) => {
  const topology = file(dir, 'six.json', { policies, disks: disks(6) })
  const out = join(dir, 'six.plan.json')
  const first = await plan('--topology', topology, '--out', out, '--json')
  assert.is(first.code, 0, first.stderr)
  const initial = JSON.parse(first.stdout)
  assert.is(initial.schema_version, 1)
  assert.is(initial.moved, 0)
  assert.is(initial.policies[0].table.length, 64)
  assert.equal(JSON.parse(readFileSync(out, 'utf8')), initial)
  assert.not.ok(existsSync(`${out}.new`))

  // Some editors begin files with a byte order mark.
  const larger = file(dir, 'eight.json', `\ufeff${JSON.stringify({ policies, disks: disks(8) })}`)
  const [json, text] = await Promise.all([
    plan('--topology', larger, '--previous', out, '--json'),
    plan('--topology', larger, '--previous', out, '--rate', '1MiB', '--used', '6GiB'),
  ])
  const grown = JSON.parse(json.stdout)
  assert.is(grown.moved, 48)
  assert.is(grown.lower_bound, 48)
  assert.ok(grown.spread.disk < 1 && grown.spread_before.disk > 7)
  assert.ok(grown.moves.every((one: { to: string }) => ['p7', 'p8'].includes(one.to)))
  assert.match(text.stdout, /moves +48 replicas \(lower bound: 48\)/)
  // 48 of 192 replicas of 32 MiB move, half of them to each new disk at 1 MiB/s.
  assert.match(text.stdout, /data +1\.5GiB/)
  assert.match(text.stdout, /time +12m 48s/)
  assert.match(text.stdout, /a +64 +3 +2 disks, or 2 peers, or 2 racks$/m)
  assert.match(text.stdout, /FROM PEER +TO PEER +REPLICAS/)
})

cli('invalid input is rejected with a code and a hint', async ({ dir }) => {
  const [one, ...others] = disks(6)
  const withFirstDisk = (change: object) => ({
    policies,
    disks: [{ ...one, ...change }, ...others],
  })
  const many = Array.from({ length: 70_000 }, (_, i) => ({ id: i, peer: i }))
  const copies = [{ ...policies[0], copies: 4 }]
  const cases: [string, unknown, RegExp][] = [
    ['a peer in two racks', withFirstDisk({ peer: 'p6' }), /not_a_tree/],
    ['a duplicate disk', withFirstDisk({ id: 2 }), /duplicate_disk/],
    ['a negative weight', withFirstDisk({ weight: -1 }), /bad_weight/],
    [
      'an infinite weight',
      JSON.stringify(withFirstDisk({ weight: 7 })).replace(':7}', ':1e999}'),
      /bad_weight/,
    ],
    ['a non-numeric weight', withFirstDisk({ weight: 'x' }), /bad_weight/],
    ['NaN', JSON.stringify(withFirstDisk({ weight: 7 })).replace(':7}', ':NaN}'), /not valid JSON/],
    ['an unknown state', withFirstDisk({ state: 'gone' }), /bad_state/],
    [
      'a misspelt field',
      { policies: [{ ...policies[0], domian: 'rack' }], disks: disks(6) },
      /unknown_field[\s\S]*domain/,
    ],
    ['no disk at all', { policies, disks: [] }, /no_eligible_disk/],
    [
      'more replicas than domains',
      { policies: copies, disks: disks(6) },
      /policy a: [\s\S]*short_pgs[\s\S]*--allow-short/,
    ],
    ['too many disks', { policies, disks: many }, /too_many_disks/],
    ['no lists', { policies }, /bad_input/],
    ['text', 'disks', /not valid JSON/],
  ]
  const check = async ([name, value, pattern]: (typeof cases)[number], at: number) => {
    const ran = await plan('--topology', file(dir, `bad${at}.json`, value), '--json')
    assert.is(ran.code, 2, `${name}: ${ran.stderr}`)
    assert.match(ran.stderr, pattern, name)
    assert.match(ran.stderr, /^error: .*\n[\s\S]*next: /, name)
    assert.not.match(ran.stderr, /\n\s+at /, name)
    assert.is(JSON.parse(ran.stdout).error.code, 'bad_request', name)
  }
  for (let at = 0; at < cases.length; at += concurrency)
    await Promise.all(cases.slice(at, at + concurrency).map((one, i) => check(one, at + i)))
})

cli('rejects an invalid previous plan and missing files', async ({ dir }) => {
  const topology = file(dir, 'fine.json', { policies, disks: disks(6) })
  const table = { policies: [{ name: 'a', table: [[1, { disk: 2 }]] }] }
  const nothing = file(dir, 'null.json', 'null')
  const nullPlan = await plan('--topology', topology, '--previous', nothing)
  assert.equal([nullPlan.code, /bad_input/.test(nullPlan.stderr)], [2, true], nullPlan.stderr)
  const shrunk = { policies: [{ name: 'a', table: Array.from({ length: 128 }, () => [1, 3, 5]) }] }
  const [none, wrong, fewer, unwritable] = await Promise.all([
    plan('--topology', join(dir, 'nothing.json')),
    plan('--topology', topology, '--previous', file(dir, 'wrong.json', table)),
    plan('--topology', topology, '--previous', file(dir, 'fewer.json', shrunk)),
    plan('--topology', topology, '--out', join(dir, 'none/x.json')),
  ])
  assert.is(none.code, 3)
  assert.match(none.stderr, /no such file/)
  assert.is(wrong.code, 2)
  assert.match(wrong.stderr, /bad_id|bad_table/)
  assert.match(fewer.stderr, /pg_count_shrinks/)
  assert.is(unwritable.code, 3, unwritable.stderr)
})

cli('--out replaces an earlier plan, and nothing else', async ({ dir }) => {
  const topology = file(dir, 'kept.json', { policies, disks: disks(6) })
  const content = readFileSync(topology, 'utf8')
  const [own, earlier] = await Promise.all([
    plan('--topology', topology, '--out', topology),
    plan('--topology', topology, '--out', join(dir, 'six.plan.json')),
  ])
  assert.equal([own.code, readFileSync(topology, 'utf8')], [5, content])
  assert.is(earlier.code, 0, earlier.stderr)
})

cli('time estimates use at most two units', () => {
  const formatted = [0, 0.4, 59, 60, 3_599, 3_600, 90_000, 86_400].map(formatEstimate)
  assert.equal(formatted, ['0s', '0s', '59s', '1m', '59m 59s', '1h', '1d 1h', '1d'])
})

cli.run()
