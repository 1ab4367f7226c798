// Runs the real CLI against an API server with a fake data process, and checks output, errors and
// exit codes.

import { execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync } from 'node:fs'
import { createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { loadCommands } from '../../../src/cli/main.ts'
import { systemClock } from '../../../src/common/clock.ts'
import { exitCode } from '../../../src/common/exit-code.ts'
import { createLog } from '../../../src/common/log.ts'
import { Loops } from '../../../src/common/loop.ts'
import { packageRoot } from '../../../src/common/version.ts'
import { startRecordUpgrade } from '../../../src/daemon/record-upgrade.ts'
import { before } from '../../helpers/before.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import {
  addPeer,
  makePg,
  makePolicy,
  makeVolume,
  threePeers,
} from '../../helpers/fixtures/cluster-fixture.ts'
import { expectErrors } from '../../helpers/fixtures/expect-errors.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { runShoal, shoalPath } from '../../helpers/run-shoal.ts'

const cli = suite<{ fixture: ApiFixture }>('commands')

before(cli, async context => {
  context.fixture = await startApi(data => {
    data.state = threePeers()
    data.selfId = 1
  })
})
cli.after(context => context.fixture.close())

cli('the fence agent connects to the daemon in SHOAL_SERVER', async ({ fixture }) => {
  const env = { SHOAL_SERVER: `unix:${fixture.api.socketPath}` }
  const ran = await runShoal(['fence-agent'], { env, input: 'action=list\nvolumes=any\n' })
  assert.is(ran.stdout, 'p1\np2\np3\n', ran.stderr)
})

cli('networks are chosen only if every peer has an address in them', async ({ fixture }) => {
  const env = { SHOAL_SERVER: `unix:${fixture.api.socketPath}` }
  const choose = (subnet: string) =>
    fixture.api.call('network.set', { body: { replication: [subnet], fallback: null } })
  await failure(choose('10.0.0.0'), 'bad_request')
  assert.match((await failure(choose('10.0.0.0/31'), 'conflict')).message, 'peer p2 has no address')
  const flags = ['--networks', '10.0.0.0/24,fd00::/64', '--fallback-networks', 'none']
  const ran = await runShoal(['cluster', 'set', ...flags], { env })
  assert.match(
    ran.stdout,
    /networks +10.0.0.0\/24, fd00::\/64\nfallback networks +none/,
    ran.stderr,
  )
})

cli('a join token is read from stdin', async () => {
  const fixture = await startApi()
  const env = { SHOAL_SERVER: `unix:${fixture.api.socketPath}` }
  const join = (args: string[], input: string) =>
    runShoal(['cluster', 'join', ...args], { env, input })
  for (const args of [[], ['-'], ['--witness']]) {
    const result = await join(args, '')
    assert.is(result.code, 2)
    assert.match(result.stderr, /^error: no token was given/)
    assert.match((await join(args, 'shoal1-x\n')).stderr, /the token has expired/)
  }
  assert.match((await join(['shoal1-x'], '')).stderr, /the token has expired/)
  await fixture.close()
})

cli('volumes are created with labels and selected by them', async () => {
  const fixture = await startApi(data => {
    data.state = threePeers()
    data.selfId = 1
  })
  const create = (name: string, ...labels: string[]) =>
    shoal(
      fixture,
      'volume',
      'create',
      ...labels.flatMap(one => ['--label', one]),
      name,
      '--size=1G',
    )
  const [, , badKey, noValue] = await Promise.all([
    create('a', 'team=Web=1', 'tier='),
    create('b', 'team=db', 'tier=1'),
    create('c', 'Team=web'),
    create('d', 'team'),
  ])
  assert.match(badKey.stderr, 'invalid label name "Team"')
  assert.match(noValue.stderr, 'use KEY=VALUE')
  const list = ['volume', 'list', '-o', 'name', '--label', 'team=Web=1', '--label', 'tier']
  assert.is((await shoal(fixture, ...list)).stdout, 'a\n')
  await fixture.close()
})

cli('init and join warn that the cluster has a single voter', async () => {
  const [first, second] = await Promise.all([startApi(), startApi()])
  assert.match(
    (await shoal(first, 'cluster', 'init')).stderr,
    /p1 is the only voter: while it is down/,
  )
  second.data.overrides.set('cluster.join', ({ witness }) => {
    assert.is(witness, true)
    const state = first.data.state!
    Object.assign(second.data, { state, selfId: addPeer(state, 'p2') })
    return { cluster_id: state.cluster_id, peer_id: second.data.selfId }
  })
  const joined = await shoal(second, 'cluster', 'join', 'shoal1-x', '--witness')
  assert.match(joined.stderr, /is the only voter: while it is down/)
  await Promise.all([first.close(), second.close()])
})

cli('a volume attached on another peer can be attached only with --takeover', async () => {
  const fixture = await startApi(data => {
    data.state = threePeers()
    data.selfId = 1
    data.hasKernel = true
  })
  await shoal(fixture, 'volume', 'create', 'db', '--size', '1GiB')
  await fixture.mutate(({ volumes }) => {
    volumes[0]!.attachments = [{ peer: 2, generation: 1, via: 'ublk', read_only: false, queues: 0 }]
  })
  assert.match((await shoal(fixture, 'attach', 'db')).stderr, /p2/)
  const taken = await shoal(fixture, 'attach', 'db', '--takeover')
  assert.is(taken.code, 0, taken.stderr)
  assert.is(fixture.data.state!.volumes[0]!.attachments[0]?.peer, 1)
  await fixture.close()
})

function shoal(fixture: ApiFixture, ...args: string[]) {
  return runShoal(args, { env: { SHOAL_SERVER: `unix:${fixture.api.socketPath}` } })
}

cli('lists are arrays, objects carry a schema_version', async ({ fixture }) => {
  const created = await shoal(fixture, 'volume', 'create', 'db', '--size', '1GiB', '--json')
  assert.is(created.code, 0, created.stderr)
  assert.is(JSON.parse(created.stdout).schema_version, 1)
  const listed = JSON.parse((await shoal(fixture, 'volume', 'list', '--json')).stdout)
  assert.equal(
    listed.map((one: { name: string; size: number }) => [one.name, one.size]),
    [['db', 2 ** 30]],
  )
  const status = JSON.parse((await shoal(fixture, 'status', '--json')).stdout)
  assert.is(status.health, 'ok')
  assert.is(status.schema_version, 1)
})

cli('volume show accepts --layout together with --damage', async ({ fixture }) => {
  const { stdout } = await shoal(fixture, 'volume', 'show', 'db', '--layout', '--damage', '--json')
  assert.equal(Object.keys(JSON.parse(stdout)).sort(), ['damage', 'layout', 'schema_version'])
})

cli('df, status and policy show agree on the space, and volume list shows its use', async () => {
  const fixture = await startApi(data => {
    data.state = threePeers()
    data.state.policies = [{ ...makePolicy(1, 'default', 1), pg_count: 1, pgs: [makePg(0, [1])] }]
    data.state.volumes = [{ ...makeVolume(1, 'db'), pg_count: 1 }]
    data.selfId = 1
  })
  const [df, status, policy, volumes] = await Promise.all(
    [['df'], ['status'], ['policy', 'show', 'default'], ['volume', 'list']].map(async args => {
      return (await shoal(fixture, ...args)).stdout
    }),
  )
  await fixture.close()
  assert.match(df!, /^default +1 replica +1GiB +8KiB +1GiB +0 % +1GiB +8KiB +disk 1 +loses data$/m)
  assert.match(status!, /^io +idle; no figures from p2, p3$/m)
  assert.match(status!, 'default: 1GiB, limited by disk 1 on p1 (0 % full)')
  assert.match(policy!, /^available +1GiB, limited by disk 1 on p1/m)
  assert.match(volumes!, /^db +1GiB +8KiB +default/m)
})

cli('doctor reports its checks with and without a daemon', async ({ fixture }) => {
  const result = await shoal(fixture, 'doctor', '--json')
  assert.is(result.code, 0, result.stderr)
  const names = JSON.parse(result.stdout).checks.map((one: { name: string }) => one.name)
  assert.ok(names.includes('memory') && !names.includes('daemon'), names.join())
  const withoutDaemon = await runShoal(['doctor', '-x'], {
    env: { SHOAL_SERVER: 'unix:/nowhere.sock' },
  })
  assert.is(withoutDaemon.code, 10)
  assert.match(withoutDaemon.stdout, /^error +daemon +no daemon is responding/)
})

cli('tables have headers and honour -H, -p, -o name and -o wide', async ({ fixture }) => {
  const peers = await shoal(fixture, 'peer', 'list')
  assert.match(peers.stdout, /^NAME +ID +STATE/)
  assert.match(peers.stdout, /^p2 .* 17 +gossip +12ms\np3 .* - +- +-$/m)
  assert.match((await shoal(fixture, 'disk', 'list', '-Hp')).stdout, /2147483648/)
  assert.is((await shoal(fixture, 'peer', 'list', '-o', 'name')).stdout, 'p1\np2\np3\n')
  assert.match((await shoal(fixture, 'peer', 'list', '-o', 'wide')).stdout, 'ADDRESSES')
  assert.match((await shoal(fixture, 'status')).stdout, /peers +3 of 3 up/)
})

cli('unwritable output is a one-line error, and a closed pipe is not an error', async () => {
  const help = async (where: string) => {
    const child = spawn('bash', ['-c', `"$0" --help ${where}; exit "\${PIPESTATUS[0]}"`, shoalPath])
    const stderr = child.stderr.setEncoding('utf8').toArray()
    const [code] = await once(child, 'close')
    return [code, (await stderr).join('')]
  }
  const full = 'error: cannot write the output: no space left on device\n'
  assert.equal(await help('>/dev/full'), [1, full])
  assert.equal(await help('| true'), [0, ''])
})

cli('a command whose output is closed finishes its work, and keeps its status', async context => {
  const env = { ...process.env, SHOAL_SERVER: `unix:${context.fixture.api.socketPath}` }
  const unheard = async (...args: string[]) => {
    const child = spawn(shoalPath, args, { env, timeout: hangGuardMs })
    child.stdout.destroy()
    child.stderr.destroy()
    return (await once(child, 'exit'))[0]
  }
  assert.is(await unheard('volume', 'show', 'missing', '--json'), exitCode.notFound)
  // Only the commands that watch end with their output.
  assert.is(await unheard('status', '--watch'), 0)
})

cli('stored text cannot control the terminal, and long input is not repeated', async context => {
  const labels = { note: 'a\u202eb' }
  const body = { name: 'bidi', size: 2 ** 20, policy: null, block_size: 512, labels } as const
  await context.fixture.api.call('volume.create', { body })
  assert.match((await shoal(context.fixture, 'volume', 'show', 'bidi')).stdout, 'note=a\\u202eb')
  await context.fixture.api.call('volume.delete', { params: body, query: { purge: true } })
  const long = await shoal(context.fixture, 'volume', 'create', 'v', '--size', 'x'.repeat(99_999))
  assert.ok(long.code === exitCode.usage && long.stderr.length < 1_000, long.stderr)
})

cli('an omitted argument is not taken from standard input', async ({ fixture }) => {
  const args = ['share', 'user', 'set', 'files', '--server', fixture.api.socketPath]
  const { stderr } = await runShoal(args, { input: 'password\n' })
  assert.match(stderr, 'missing argument: user')
})

cli('errors have a message, a hint and an exit code, and no stack trace', async ({ fixture }) => {
  // `errors.long.test.ts` has many more cases of each exit code.
  await expectErrors(fixture, [
    [['volume', 'show', 'none'], 3, /next: {2}list the volumes: shoal volume list/],
    [['volume', 'create', 'x', '--size', '10GB'], 2, /10GiB/],
    [['policy', 'delete', 'default'], 5, /in use|volume/],
    [['peer', 'remove', 'p3'], 6, /--allow-degraded/],
    [['task', 'pause', 'drain-disk-1'], 3, /shoal task list/],
    [['status', '--jsn'], 2, /next: {2}did you mean: --json/],
    [['status', '--server', 'unix:/none'], 7, /nothing is listening on \/none/],
    [['volme', 'list'], 2, /did you mean: shoal volume list/],
  ])
})

cli('a destructive command requires confirmation with the exact name', async ({ fixture }) => {
  await shoal(fixture, 'volume', 'create', 'gone', '--size', '1GiB')
  const result = await shoal(fixture, 'volume', 'delete', 'gone', '--yes')
  assert.is(result.code, 2)
  assert.match(result.stderr, 'with --confirm gone')
  assert.is((await shoal(fixture, 'volume', 'delete', 'gone', '--confirm', 'db')).code, 2)
  const done = await shoal(fixture, 'volume', 'delete', 'gone', '--yes', '--confirm', 'gone')
  assert.is(done.code, 0, done.stderr)
})

cli('--yes fails instead of prompting on a terminal', async ({ fixture }) => {
  const command = `${shoalPath} volume delete db --yes --server unix:${fixture.api.socketPath}`
  const onTerminal = `echo db | script -qc "$0" /dev/null`
  const { stdout } = await promisify(execFile)('sh', ['-c', onTerminal, command])
  assert.match(stdout, 'run the command again with --confirm db')
})

cli('cluster upgrade asks on a terminal, but not in a script', async () => {
  for (const isScript of [false, true]) {
    const newest = threePeers().level_newest
    const old = await startApi(data => {
      data.state = { ...threePeers(), level: newest - 1 }
      data.selfId = 1
    })
    const leader = startRecordUpgrade(new Loops(systemClock, createLog('error')), old.cluster)
    old.peer.onChange(() => leader.wake())
    const show = () => old.api.call('cluster.show')
    const command = `${shoalPath} cluster upgrade --server unix:${old.api.socketPath}`
    const answer = (text: string) =>
      promisify(execFile)('sh', ['-c', `echo ${text} | script -qc "$0" /dev/null`, command])
    try {
      await (isScript ? shoal(old, 'cluster', 'upgrade', '--confirm', 'other') : answer('no'))
      assert.is((await show()).level, newest - 1)
      await (isScript ? shoal(old, 'cluster', 'upgrade') : answer((await show()).name))
      assert.is((await show()).level, newest)
    } finally {
      leader.stop()
      await old.close()
    }
  }
})

cli('a number that is both a volume name and an export ID is refused', async ({ fixture }) => {
  const create = async (name: string) => {
    await fixture.api.call('volume.create', { body: { name, size: 4096 } as never })
    return (await fixture.api.call('export.create', { body: { volume: name, kind: 'nbd' } })).id
  }
  const id = String(await create('first'))
  await create(id)
  assert.match((await shoal(fixture, 'export', 'delete', id)).stderr, 'is ambiguous')
  assert.is((await shoal(fixture, 'export', 'delete', id, '--by', 'name')).code, 0)
  assert.is((await shoal(fixture, 'export', 'delete', id)).stdout, `deleted export ${id}\n`)
})

cli('with --json an error is an object on stdout', async ({ fixture }) => {
  const ran = await shoal(fixture, 'volume', 'show', 'none', '--json')
  assert.is(ran.code, 3)
  const { error } = JSON.parse(ran.stdout)
  assert.is(error.code, 'not_found')
  assert.is(error.status, 404)
  assert.match(error.hint, 'volume list')
})

cli('every command accepts --json, including daemon run', async () => {
  const { commands } = await loadCommands(packageRoot, 'source')
  const without = commands.filter(command => !('json' in command.flags))
  // The fence agent API defines the options and the output of fence_shoal.
  assert.equal(
    without.map(command => command.id),
    ['fence-agent'],
  )
  const ran = await runShoal(['daemon', 'run', '--json', '--dir', '/dev/null/none'])
  assert.is(JSON.parse(ran.stdout).error.code, 'config_invalid')
})

cli(
  'status --watch repeats the report and names the peers without figures',
  async ({ fixture }) => {
    const args = ['--watch', '--count', '2', '--interval', '500ms', '--json']
    const lines = (await shoal(fixture, 'status', ...args)).stdout.trimEnd().split('\n')
    const unreported = lines.map(line => JSON.parse(line).io.unreported.join())
    assert.equal(unreported, ['p2,p3', 'p2,p3'])
  },
)

cli('status --exit-code exits with 10 when the cluster is unhealthy', async ({ fixture }) => {
  assert.is((await shoal(fixture, 'status', '--exit-code')).code, 0)
  await fixture.mutate(state => {
    state.peers[2]!.state = 'down'
  })
  const warned = await shoal(fixture, 'status', '-x')
  assert.is(warned.code, 10)
  assert.match(warned.stdout, /^WARNING .*\nPeer p3 (is|has been) down/)
  assert.match((await shoal(fixture, 'status', '--details')).stdout, /peer_down: peer p3 is down/)
})

cli('a pipe that closes early is not an error', async ({ fixture }) => {
  const command = `${shoalPath} cluster map --json | head -n 1; echo "\${PIPESTATUS[0]}"`
  const env = { ...process.env, SHOAL_SERVER: `unix:${fixture.api.socketPath}` }
  const { stdout, stderr } = await promisify(execFile)('bash', ['-c', command], { env })
  assert.is(stdout, '{\n0\n')
  assert.is(stderr, '')
})

cli('help is available in both spellings and omits the hidden command', async ({ fixture }) => {
  const help = await shoal(fixture, '--help')
  assert.is(help.code, 0)
  assert.not.match(help.stdout, /^ +data /m)
  const result = await shoal(fixture, 'volume', 'create', '--help')
  assert.match(result.stdout, 'EXAMPLES')
  assert.is((await shoal(fixture, 'help', 'volume', 'create')).stdout, result.stdout)
  assert.is((await shoal(fixture, 'help')).stdout, help.stdout)
})

cli('Ctrl-C interrupts a waiting command with exit code 130', async () => {
  const path = join(mkdtempSync(join(tmpdir(), 'shoal-silent-')), 'silent.sock')
  const silent = createServer().listen(path)
  await once(silent, 'listening')
  const server = ['--server', `unix:${path}`]
  const waiting = spawn(shoalPath, ['peer', 'list', ...server], { stdio: 'ignore' })
  const ended = once(waiting, 'exit')
  await once(silent, 'connection')
  waiting.kill('SIGINT')
  assert.equal(await ended, [130, null])
  silent.close()
})

cli.run()
