// Runs the tutorial and the example of the README as they are written, and compares their output. It also
// runs the commands of the installation page that need neither a package nor a drive.
// test/vm/package.long.test.ts runs the numbered steps of that page.
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { packageRoot } from '../../../src/common/version.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { installedProgram } from '../../helpers/debian.ts'
import { codeBlocks } from '../../helpers/guide.ts'
import { shoalPath } from '../../helpers/run-shoal.ts'
import { Transcript } from '../../helpers/transcripts.ts'
import { until } from '../../helpers/until.ts'

const test = suite('the first steps of the guide')
const home = mkdtempSync(join(tmpdir(), 'shoal-'))
const installation = ['install', 'policies']
  .map(page => readFileSync(join(packageRoot, `docs/operating/${page}.md`), 'utf8'))
  .join('\n')
/** The working directory and the exported variables, which pass from one command to the next. */
const session = join(home, 'session')
writeFileSync(session, `cd ${packageRoot}`)

async function run(line: string): Promise<string> {
  const env = [`HOME=${home}`, 'XDG_STATE_HOME=', 'NO_COLOR=1']
  const save = `{ export -p; echo "cd $PWD"; } >${session}`
  const script = `. ${session}; set -e\n{ ${line}\n} 2>&1\n${save}`
  return (await tool('env', ...env, 'bash', '-c', script)).replaceAll(home, '/home/you')
}

const shell = (_server: string, command: string) => run(command)

function fromInstallation(command: string, flags = ''): Promise<string> {
  assert.ok(installation.includes(command), `the page no longer has: ${command}`)
  return run(`${command} ${flags}`)
}

/** Waits as the reader does, until the cluster has noticed the death of a peer and evicted its replicas. */
function untilDegraded(): Promise<void> {
  return until('the loss of p3', async () => {
    const { reasons, volumes } = JSON.parse(await run('sleep 2; shoal status --json'))
    return volumes.degraded > 0 && JSON.stringify(reasons).includes('peer_down')
  })
}

test.after(async () => {
  await run(`${shoalPath} demo down`)
  rmSync(home, { recursive: true })
})

test('the data of the tutorial survives a dead peer, a mistake and the loss of the cluster', async () => {
  // `npm run demo` would also replace the build that is being tested.
  await run(`${shoalPath} demo up --timeout 100s`)
  const tutorial = new Transcript('docs/operating/tutorial.md', shell)
  await tutorial.runThrough('demo kill p3')
  await untilDegraded()
  await tutorial.runThrough('backup create')
  const [replaceCluster] = codeBlocks('docs/operating/tutorial.md', 'Lose the whole cluster')
  await run(replaceCluster!.replace('demo up', 'demo up --timeout 100s'))
  await tutorial.finish()
})

test('the example of the README', async () => {
  await run(
    `cd ${packageRoot}; shoal export delete notes; shoal volume delete notes --purge --confirm notes`,
  )
  const readme = new Transcript('README.md', shell)
  await readme.runThrough('demo kill p3')
  await untilDegraded()
  await readme.finish()
  await run('shoal demo start p3')
})

test('the optional commands of the installation work', async () => {
  await fromInstallation('shoal status --wait')
  installedProgram('man-db', '/usr/bin/man')
  assert.match(await run('man -l man/shoal.1'), 'SYNOPSIS')
  assert.match(await fromInstallation('shoal config show'), 'net.listen')
  assert.match(await fromInstallation('shoal cluster show'), /^voters +p/m)
  await fromInstallation('shoal policy set default --reads confirmed')
  await fromInstallation('shoal policy set default --replicas 2', '--confirm default')
  const policy = JSON.parse(await run('shoal policy show default --json'))
  assert.is(policy.copies, 2)
  assert.match(JSON.stringify(policy), '"confirmed"')
  await run('shoal demo stop p3')
  const dir = '--dir ~/.local/state/shoal/demo/p3'
  await fromInstallation('shoal daemon remove-devices --force', dir)
})

test.run()
