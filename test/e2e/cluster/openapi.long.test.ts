// Sends requests that schemathesis generates from the complete OpenAPI document to a real peer.
// None may cause a server error, and every reply must match the document.
//
// SHOAL_OPENAPI_PATHS is a regular expression that selects some paths, to repeat a failure quickly.
import { spawnSync } from 'node:child_process'
import { existsSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { renderOpenApi } from '../../../scripts/endpoint-table.ts'
import { packageRoot } from '../../../src/common/version.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { preparePackages } from '../../vm/guest.ts'

const test = suite('OpenAPI document')
const demo = new DemoCluster()
test.after(() => demo.down())

const version = '4.32.5'
const excluded = [
  // It would create or overwrite files anywhere on this machine.
  'disk.add',
  // These would lock the remaining requests out.
  ...['token.revoke', 'cluster.recover', 'tie_breaker.set', 'authority.finish'],
  // It would stop the daemon.
  'cluster.stop',
  // These run for up to an hour, or forever.
  ...['volume.bench', 'event.watch'],
]
const settings = `
# 501 is the correct reply to an attach on a kernel that has no driver.
[checks.not_a_server_error]
expected-statuses = ["2xx", "4xx", "501"]

# An unknown ticket is a temporary failure: the client retries with a new channel.
[[operations]]
include-operation-id = "channel.wait"
checks.not_a_server_error.expected-statuses = ["2xx", "4xx", "503"]

# A generated volume can be larger than the disks, so that its space cannot be reserved.
[[operations]]
include-path = "/v1/volumes/{name}/settings"
checks.not_a_server_error.expected-statuses = ["2xx", "4xx", "507"]

# It can also exceed a generated limit on overcommitment.
[[operations]]
include-path = "/v1/transfers/receive"
checks.not_a_server_error.expected-statuses = ["2xx", "4xx", "507"]

# A raw digest hashes every byte of such a volume, which takes hours.
[[operations]]
include-operation-id = "snapshot.digest"
parameters = { "query.raw" = "false" }
`

async function installSchemathesis(): Promise<string> {
  const venv = join(packageRoot, '.cache', `schemathesis-${version}`)
  const program = join(venv, 'bin/schemathesis')
  if (existsSync(program)) return program
  preparePackages('python3-venv')
  await tool('python3', '-m', 'venv', venv)
  await tool(
    join(venv, 'bin/pip'),
    'install',
    '--quiet',
    '--no-compile',
    `schemathesis==${version}`,
  )
  return program
}

test('schemathesis finds no server error and no undocumented reply', async () => {
  const program = await installSchemathesis()
  await demo.up('--peers', '1', '--disks', '3', '--disk-size', '64MiB')
  const { url, ca_file, dir } = demo.peer('p1')
  const create = ['token', 'create', 'fuzzer', '--role', 'admin']
  const { token } = await demo.json<{ token: string }>('p1', ...create)
  writeFileSync(join(dir, 'schemathesis.toml'), settings)
  const openApiPath = join(dir, 'openapi.json')
  writeFileSync(openApiPath, await renderOpenApi(true))
  const args = [
    ...['run', openApiPath, '--url', url, '--tls-verify', ca_file],
    // A generated peer name would end nearly every request before it reaches its route.
    ...['--header', `Authorization: Bearer ${token}`, '--header', 'Shoal-Peer: p1'],
    ...['--checks', 'not_a_server_error,content_type_conformance,response_schema_conformance'],
    ...['--phases', 'coverage,fuzzing', '--max-examples', '20', '--seed', '1'],
    ...['--request-timeout', '120', '--suppress-health-check', 'all', '--warnings', 'off'],
    ...['--include-path-regex', process.env.SHOAL_OPENAPI_PATHS ?? '.'],
    ...excluded.flatMap(name => ['--exclude-operation-id', name]),
  ]
  // With FORCE_COLOR, even if it is 0, the program prints megabytes of progress animation.
  const env = { ...process.env, FORCE_COLOR: undefined }
  const { status, stdout, stderr } = spawnSync(program, args, { cwd: dir, env, encoding: 'utf8' })
  console.log(stdout + stderr)
  assert.is(status, 0)
})

test.run()
