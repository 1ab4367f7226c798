// Runs the real CLI with invalid input against an API server with a fake data process.
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { type ApiFixture, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { expectErrors } from '../../helpers/fixtures/expect-errors.ts'

const cli = suite<{ fixture: ApiFixture }>('errors')

before(cli, async context => {
  context.fixture = await startApi(data => {
    data.state = threePeers()
    data.selfId = 1
  })
  await context.fixture.api.call('volume.create', { body: { name: 'db', size: 2 ** 30 } as never })
})
cli.after(context => context.fixture.close())

cli('errors have a message, a hint and an exit code, and no stack trace', async ({ fixture }) => {
  await expectErrors(fixture, [
    [['volume', 'create', 'x'], 2, /missing flag: --size/],
    [['volume', 'create', 'x', '--size', '1GiB', '--block-size', '1024'], 2, /512/],
    [['volume', 'create', 'x', '--size=1GiB', '--compress', '--encrypt'], 2, /disk add DEVICE --e/],
    [['volume', 'create', 'x', '--size=1GiB', '--compress', '--thick'], 2, /thick volume cannot/],
    [['volume', 'delete', 'none'], 3, /volume none does not exist/],
    [['attach', 'none'], 3, /volume none does not exist/],
    [['bench', 'db'], 5, /no peer serves db\nwhy: .*\nnext: {2}shoal export create db/],
    [['bench', 'db', '--rw', 'randwrite'], 2, /--confirm db/],
    [['bench', 'db', '--block-size', '3KiB'], 2, /multiple of 4KiB, at most 4MiB/],
    [['peer', 'remove', 'p1', '--confirm', 'p1'], 6, /--allow-degraded/],
    [['disk', 'remove', '3', '--confirm', '3'], 6, /--allow-degraded/],
    // A request that will be refused fails before it asks for confirmation.
    [['disk', 'remove', '3'], 6, /--allow-degraded/],
    [
      ['disk', 'remove', '3', '--allow-degraded'],
      2,
      /of 4 placement groups, all of which have enough others in sync[\s\S]*--confirm 3/,
    ],
    [['disk', 'drain', '9'], 3, /disk 9 does not exist/],
    [['disk', 'set', '1'], 2, /--weight/],
    [['peer', 'set', 'p1', '--domain', 'row=1'], 2, /rack=VALUE/],
    [['policy', 'set', 'default', '--replicas', '2'], 2, /from 3 to 2 replicas/],
    [['policy', 'set', 'default', '--max-per', 'rack=x'], 2, /rack=2/],
    [['task', 'show', 'drain-disk-1'], 3, /shoal task list/],
    [['disk', 'drain', '1', '--rate', '0'], 2, /--rate must be greater than 0/],
    [['policy', 'set', 'default', '--localize', 'zone:wset'], 3, /no peer is in zone wset/],
    [['task', 'set', 'rebalance'], 2, /--per-disk/],
    [['disk', 'add', '/x', '--wipe'], 2, /--confirm \/x/],
    [
      ['--server', 'unix:/none', 'status'],
      2,
      /--server must follow the command\nnext: .*status --s/,
    ],
    [['status', 'extra'], 2, /unexpected argument: extra\nwhy: {3}shoal status takes no arguments/],
    [['volume', 'create'], 2, /missing argument: name/],
    [['volume', 'resize', 'db', '--size', '2GiB'], 2, /argument.*: shoal volume resize db 2GiB/],
    [['volume', 'resize', '--size=2GiB', 'db'], 2, /argument.*: shoal volume resize db 2GiB/],
    [['volume', 'resize', '--size'], 2, /argument.*: shoal volume resize NAME SIZE/],
    [['volume', 'list', '--format', 'json'], 2, /next: {2}for output in JSON, use --json/],
    [['volume', 'create', 'db1', '10G'], 2, /did you mean: --size 10G/],
    [['volume', 'create', 'db1', '--size=1G', '--replicas', '2'], 2, /setting of a policy/],
    [
      ['volume', 'delete', 'db'],
      2,
      /move volume db to the recycle bin, and destroy the data after/,
    ],
    [['status', '--colour'], 2, /next: {2}add --help/],
    [
      ['disk', 'show', 'abc'],
      2,
      /invalid disk ID "abc": expected a number\nnext: {2}shoal disk list/,
    ],
    [['export', 'delete', 'db'], 3, /volume db is not exported/],
    [['disk', 'add', '/x', '--wip'], 2, /next: {2}add --help/],
    [
      ['disk', 'set', '1', '--label', 'A'],
      2,
      /^error: invalid change.labels.0.*\nnext: {2}add --help/,
    ],
    [['policy', 'create', 'p', '--replicas', '0'], 2, /error: --replicas: Expected an integer/],
    [['cluster', 'token', '--ttl', '100d'], 2, /choose a duration from 1s to 24h/],
    [['disk', 'add', '/tmp'], 2, /tmp is a directory/],
    [['disk', 'add', '/dev/null'], 2, /null is neither a block device nor a file/],
    [['disk', 'add', '/x', '--size', '4KiB'], 2, /at least 8MiB/],
    [['volume', 'create', 'v', '--size', '7PiB'], 2, /next: {2}for example 64TiB/],
    [['demo', 'up', '--dir', '/none', '--disk-size', '4KiB'], 2, /at least 8MiB/],
    [['demo', 'up', '--dir', '/dev/null'], 2, /cannot use \/dev\/null as the demo directory/],
    [['status', '--server', 'http://x'], 2, /unix:/],
    [['status', '--server', 'unix:'], 2, /invalid daemon address/],
    [['demo', 'kill', 'p1', '--dir', '/none'], 3, /no demo/],
  ])
})

cli('the dry run of a removal is refused like the removal', async () => {
  const fixture = await startApi(data => {
    data.state = threePeers()
    data.selfId = 1
    data.state.peers[1]!.state = 'down'
    for (const pg of data.state.policies[0]!.pgs) pg.in_sync = [1, 2]
  })
  const flags = ['--force', '--allow-degraded', '--dry-run']
  await expectErrors(fixture, [
    [['disk', 'remove', '1', ...flags], 6, /holds the last replica/],
    [['peer', 'remove', 'p1', ...flags], 6, /holds the last replica/],
    [['peer', 'remove', 'p2', '--dry-run'], 6, /--allow-degraded/],
  ]).finally(() => fixture.close())
})

cli.run()
